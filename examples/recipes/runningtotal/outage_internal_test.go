package runningtotal

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/outbox"
)

func TestDatabaseOutageRejectsOnlyBadPayments(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("payments", "100", "much", "20"),
		Want:  map[string][]string{"totals": {"100", "120"}, "bad-payments": {"much"}},
	}
	scenario.Run(t, outage.PastRetries, func(ctx context.Context, t *testing.T, e outage.Env) error {
		db := outage.Database(t, new(sqlite.Driver), filepath.Join(t.TempDir(), "test.db"), "INSERT INTO totals", outage.PastRetries)
		db.SetMaxOpenConns(1) // SQLite has one writer
		_, err := db.Exec("CREATE TABLE totals (customer text PRIMARY KEY, cents bigint NOT NULL)")
		require.NoError(t, err)
		return Run(ctx, e.Client, db, outbox.SQLite)
	})
}
