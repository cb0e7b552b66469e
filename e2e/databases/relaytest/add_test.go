package relaytest_test

import (
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
)

// docs/databases.md advises locking the entity's row before Add.
func TestTransactionsKeepTheOrderOfTheirAddsOnlyIfTheyLockARow(t *testing.T) {
	s := newShop(t, dbtest.Postgres)
	p := s.start()

	first, second := s.record(s.topic, "unlocked"), s.record(s.topic, "unlocked")
	slow := s.begin(first)
	s.send(second)
	p.awaitRows(0)
	require.NoError(t, slow.Commit())
	s.expect(first) // after second
	s.verify()

	s.exec(`CREATE TABLE {_customers} AS SELECT 1 AS id`)
	lockAndAdd := func(r *kgo.Record) (*sql.Tx, error) {
		tx, err := s.db.BeginTx(t.Context(), nil)
		if err != nil {
			return nil, err
		}
		if _, err := tx.ExecContext(t.Context(), s.table.Expand(`SELECT id FROM {_customers} FOR UPDATE`)); err != nil {
			return nil, err
		}
		return tx, s.box.Add(t.Context(), tx, r)
	}
	first, second = s.record(s.topic, "locked"), s.record(s.topic, "locked")
	slow, err := lockAndAdd(first)
	require.NoError(t, err)
	committed := make(chan error, 1)
	go func() {
		tx, err := lockAndAdd(second)
		if err == nil {
			err = tx.Commit()
		}
		committed <- err
	}()
	s.await("the second transaction to wait for the lock", func() bool {
		return query[int](s, `SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%`+s.tableName+`_customers%'`) > 0
	})
	require.NoError(t, slow.Commit())
	require.NoError(t, <-committed)
	s.expect(first, second)
	s.verify()
}

// Add's doc comment advises a rollback after an error. The second statement of Add fails, after the first has stored
// 100 rows.
func TestCommitAfterAFailedAddSendsPartOfItsRecords(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.exec(`CREATE TRIGGER no_room BEFORE INSERT ON {} WHEN NEW.topic = 'last' BEGIN SELECT RAISE(ABORT, 'no room'); END`)
	records := append(s.records(s.topic, 100), &kgo.Record{Topic: "last"})
	tx := s.begin()
	require.ErrorContains(t, s.box.Add(t.Context(), tx, records...), "no room")
	require.NoError(t, tx.Rollback())
	require.Zero(t, s.rows())

	tx = s.begin()
	require.ErrorContains(t, s.box.Add(t.Context(), tx, records...), "no room")
	require.NoError(t, tx.Commit())
	s.expect(records[:100]...)
	s.drain()
	s.verify()
}
