package runningtotal

import (
	"context"
	"database/sql"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

func TestNextOwnerContinuesATotalOnlyInTheSameDatabase(t *testing.T) {
	for second, want := range map[string]int{"first.db": 120, "second.db": 20} {
		synctest.Test(t, func(t *testing.T) {
			e, dir := recipetest.New(t, txntest.InMemory(), txntest.SeedTopics(1, "payments", "totals", "bad-payments")), t.TempDir()
			pay := func(file, cents string, n int) (total int) {
				db, err := sql.Open("sqlite", filepath.Join(dir, file))
				require.NoError(t, err)
				defer db.Close()
				db.SetMaxOpenConns(1) // SQLite has one writer
				_, err = db.Exec("CREATE TABLE IF NOT EXISTS totals (customer text PRIMARY KEY, cents bigint NOT NULL)")
				require.NoError(t, err)
				e.Write("payments", "ann", cents, "bad")
				stop := e.Start(func(ctx context.Context, nc *netclient.Client) error { return Run(ctx, nc, db, outbox.SQLite) })
				e.Await("bad-payments", n) // follows the payment
				stop()
				require.NoError(t, db.QueryRow("SELECT cents FROM totals").Scan(&total))
				return total
			}
			require.Equal(t, 100, pay("first.db", "100", 1))
			require.Equal(t, want, pay(second, "20", 2))
		})
	}
}
