package main

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/ktxn/ktxn/e2e/databases/snippets"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

func TestTableAndDatabaseAgreeAfterADatabaseOutage(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("orders", "250", "tea", "100"),
		Want:  map[string][]string{"bad-orders": {"tea"}},
	}
	scenario.Run(t, outage.PastRetries, func(ctx context.Context, t *testing.T, e outage.Env) error {
		postgresOut, postgresIn := out, in
		t.Cleanup(func() { out, in = postgresOut, postgresIn })
		out = outbox.New(outbox.SQLite)
		in = inbox.New(outbox.SQLite, "billing")
		db := outage.Database(t, new(sqlite.Driver), filepath.Join(t.TempDir(), "test.db"), "INSERT INTO balances", outage.PastRetries)
		db.SetMaxOpenConns(1) // SQLite has one writer
		_, err := db.Exec(snippets.Block(t, "CREATE TABLE orders (customer text"))
		require.NoError(t, err)
		require.NoError(t, in.Migrate(ctx, db))
		require.NoError(t, out.Migrate(ctx, db))
		totals := state.NewTable("order-totals", state.JSON[int]())
		require.NoError(t, totals.CreateChangelog(ctx, e.Client, "orders"))
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("billing", []string{"orders"}), addAndBill(db, totals), totals.Opt(), txnloop.DeadLetters("bad-orders"))
		require.NoError(t, err)
		require.NoError(t, loop.Run(ctx))

		written := outage.Committed(t, e.Cluster, "order-totals")
		require.NotEmpty(t, written)
		require.Equal(t, "350", written[len(written)-1])
		var got int
		require.NoError(t, db.QueryRow("SELECT sum(cents) FROM balances").Scan(&got))
		require.Equal(t, 350, got)
		rows, err := out.Waiting(t.Context(), db, "balances", 10)
		require.Len(t, rows, 2)
		return err
	})
}
