package main

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/outbox"
)

func TestDatabaseOutageBillsEachOrderOnce(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("test-orders", `{"cents": 250}`, "garbage", `{"cents": 100}`),
		Want:  map[string][]string{"test-bad-orders": {"garbage"}},
	}
	scenario.Run(t, outage.PastRetries, func(ctx context.Context, t *testing.T, e outage.Env) error {
		db := outage.Database(t, new(sqlite.Driver), filepath.Join(t.TempDir(), "test.db"), "INSERT INTO test_balances", outage.PastRetries)
		db.SetMaxOpenConns(1) // SQLite has one writer
		s := newShop("test", db, outbox.SQLite)
		require.NoError(t, s.migrate(ctx))
		loop, err := s.newLoop(e.Client, s.billing())
		require.NoError(t, err)
		require.NoError(t, loop.Run(ctx))
		var got int
		require.NoError(t, db.QueryRow("SELECT sum(cents) FROM test_balances").Scan(&got))
		require.Equal(t, 350, got)
		return nil
	})
}
