package runningtotal

import (
	"context"
	"database/sql"
	"fmt"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

func TestTotalIsExactAfterAnAbortAndARestart(t *testing.T) {
	db, err := sql.Open("sqlite", "file:"+filepath.Join(t.TempDir(), "test.db")+
		"?_pragma=busy_timeout(10000)&_pragma=journal_mode(WAL)&_txlock=immediate")
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	_, err = db.Exec("CREATE TABLE totals (customer text PRIMARY KEY, cents bigint NOT NULL)")
	require.NoError(t, err)
	run := func(ctx context.Context, nc *netclient.Client) error { return Run(ctx, nc, db, outbox.SQLite) }

	e := recipetest.New(t, txntest.SeedTopics(1, "payments", "totals", "bad-payments"))
	e.AbortOnce()
	e.Write("payments", "ann", "100", "20", "much")
	e.Write("payments", "", "7")
	stop := e.Start(run)
	require.Equal(t, []string{"much", "7"}, e.Await("bad-payments", 2))
	stop()
	e.Start(run)
	e.Write("payments", "ann", "3")
	require.Equal(t, []string{"100", "120", "123"}, e.Await("totals", 3))
}

func TestTotalInAMapIsWrongAfterAnAbort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		totals := make(map[string]int)
		add := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			totals[string(r.Key)] += 100
			tx.Produce(ctx, &kgo.Record{Topic: "totals", Value: fmt.Append(nil, totals[string(r.Key)])}, nil)
			return nil
		})
		e := recipetest.New(t, txntest.InMemory(), txntest.SeedTopics(1, "payments", "totals"))
		e.AbortOnce()
		require.NoError(t, txnlooptest.Run(t.Context(), e.Cluster, add, []*kgo.Record{{Topic: "payments"}}))
		require.Equal(t, []string{"200"}, e.Await("totals", 1))

		_, err := txnlooptest.Replay(t.Context(), add, &kgo.Record{Topic: "payments"})
		require.ErrorIs(t, err, txnlooptest.ErrNotIdempotent)
	})
}
