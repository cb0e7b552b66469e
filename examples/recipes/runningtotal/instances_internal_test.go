package runningtotal

import (
	"context"
	"database/sql"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

func TestNextOwnerContinuesATotalOnlyInTheSameDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, dir := recipetest.New(t, txntest.InMemory(), txntest.SeedTopics(1, "payments", "totals", "bad-payments")), t.TempDir()
		open := func(file string) *sql.DB {
			db, err := sql.Open("sqlite", filepath.Join(dir, file))
			require.NoError(t, err)
			t.Cleanup(func() { _ = db.Close() })
			db.SetMaxOpenConns(1) // SQLite has one writer
			_, err = db.Exec("CREATE TABLE totals (customer text PRIMARY KEY, cents bigint NOT NULL)")
			require.NoError(t, err)
			return db
		}
		db := open("first.db")
		pay := func(cents string, n int) (total int) {
			e.Write("payments", "ann", cents, "bad")
			stop := e.Start(func(ctx context.Context, nc *netclient.Client) error { return Run(ctx, nc, db, outbox.SQLite) })
			e.Await("bad-payments", n) // follows the payment
			stop()
			require.NoError(t, db.QueryRow("SELECT cents FROM totals").Scan(&total))
			return total
		}
		require.Equal(t, 100, pay("100", 1))
		require.Equal(t, 120, pay("20", 2))

		e.Write("payments", "ann", "3")
		nc, err := e.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, Run(ctx, nc, open("second.db"), outbox.SQLite), inbox.ErrDatabaseBehind)
	})
}
