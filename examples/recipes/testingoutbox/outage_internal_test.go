package testingoutbox

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
)

func TestDatabaseOutageIsNotOutOfStock(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("orders", "first", "second", "third"),
		Want:  map[string][]string{"bad-orders": {"third"}},
	}
	scenario.Run(t, outage.PastRetries, func(ctx context.Context, t *testing.T, e outage.Env) error {
		db := outage.Database(t, new(sqlite.Driver), filepath.Join(t.TempDir(), "test.db"), "UPDATE stock", outage.PastRetries)
		db.SetMaxOpenConns(1) // SQLite has one writer
		_, err := db.Exec("CREATE TABLE stock (item text PRIMARY KEY, units int); INSERT INTO stock VALUES ('ann', 2)")
		require.NoError(t, err)
		in := inbox.New(outbox.SQLite, "shipping")
		out := outbox.New(outbox.SQLite)
		require.NoError(t, in.Migrate(ctx, db))
		require.NoError(t, out.Migrate(ctx, db))
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("shipping", []string{"orders"}), Ship(db, in, out), txnloop.DeadLetters("bad-orders"))
		require.NoError(t, err)
		require.NoError(t, loop.Run(ctx))
		rows, err := out.Waiting(t.Context(), db, "shipments", 10)
		require.Len(t, rows, 2)
		return err
	})
}
