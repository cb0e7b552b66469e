package boxtest_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	_ "github.com/uptrace/bun/driver/pgdriver"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// onPostgresDrivers runs test with pgx, lib/pq and Bun's pgdriver, each of which has its own error type.
func onPostgresDrivers(t *testing.T, test func(*kit)) {
	t.Parallel()
	for _, driver := range []string{"pgx", "postgres", "pg"} {
		t.Run(driver, func(t *testing.T) {
			test(newKit(t, open(t, driver, dbtest.New(t, dbtest.Postgres).DSN), outbox.New(outbox.Postgres)))
		})
	}
}

func TestReadOnlyConnectionIsDiscardedWithEveryDriver(t *testing.T) {
	onPostgresDrivers(t, func(k *kit) {
		k.db.SetMaxOpenConns(1)
		exec(k.T, k.db, "SET default_transaction_read_only = on")
		require.ErrorContains(k, k.box.PutBack(k.Context(), k.db, 1), "read-only")
		require.ErrorIs(k, k.box.PutBack(k.Context(), k.db, 1), outbox.ErrNotFailed)
	})
}

func TestQueryThatTimesOutIsSplitWithEveryDriver(t *testing.T) {
	onPostgresDrivers(t, func(k *kit) {
		k.add(order("a", "1"))
		exec(k.T, k.db, "UPDATE outbox SET failure = 'too large'", "ALTER TABLE outbox RENAME TO stored", "CREATE SEQUENCE reads",
			// A rollback does not undo nextval, so only the first read fails.
			`CREATE FUNCTION time_out_once() RETURNS boolean LANGUAGE plpgsql AS $$
				BEGIN IF nextval('reads') = 1 THEN RAISE query_canceled; END IF; RETURN true; END $$`,
			"CREATE VIEW outbox AS SELECT id, topic, key, failure FROM stored WHERE time_out_once()")
		failed, err := k.box.Failed(k.Context(), k.db, 10)
		require.NoError(k, err)
		require.Len(k, failed, 1)
		var reads int
		require.NoError(k, k.db.QueryRow("SELECT last_value FROM reads").Scan(&reads))
		require.Greater(k, reads, 1)
	})
}

func TestEveryStatementWorksWithPgdriver(t *testing.T) {
	t.Parallel()
	for name, params := range map[string]string{"default": "", "serializable": "&default_transaction_isolation=serializable"} {
		t.Run(name, func(t *testing.T) {
			newKit(t, open(t, "pg", dbtest.New(t, dbtest.Postgres).DSN+params), outbox.New(outbox.Postgres)).useEveryStatement()
		})
	}
}
