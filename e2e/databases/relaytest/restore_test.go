package relaytest_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// backUp returns a function that takes the rows and the progress back to what they are now, atomically.
func (s *shop) backUp() (restore func()) {
	s.exec(`CREATE TABLE {_copy} AS SELECT * FROM {}`) //nolint:unqueryvet // a backup has all columns
	batch, position := s.batch(), query[int64](s, `SELECT "position" FROM {_state}`)
	return func() {
		tx, err := s.db.BeginTx(s.Context(), nil)
		require.NoError(s, err)
		exec := func(template string, args ...any) {
			_, err := tx.ExecContext(s.Context(), s.table.Expand(template), args...)
			require.NoError(s, err)
		}
		exec(`DELETE FROM {}`)
		exec(`INSERT INTO {} ` + pick(s.database.Kind == dbtest.Postgres, `OVERRIDING SYSTEM VALUE`, ``) + ` SELECT * FROM {_copy}`) //nolint:unqueryvet // a backup has all columns
		exec(`UPDATE {_state} SET batch = ?, "position" = ?`, batch, position)
		require.NoError(s, tx.Commit())
	}
}

// reuseIDs makes the next row get the ID after the highest in the table.
func (s *shop) reuseIDs() {
	s.exec(map[outbox.Dialect]string{
		outbox.Postgres: `SELECT setval(pg_get_serial_sequence('{}', 'id'), (SELECT max(id) FROM {}))`,
		outbox.MySQL:    `ALTER TABLE {} AUTO_INCREMENT = 1`,
		outbox.SQLite:   `UPDATE sqlite_sequence SET seq = 0`,
	}[s.database.Dialect()])
}

func TestRowThatCommitsLateIsSent(t *testing.T) {
	onEach(t, kindsOf(outbox.Postgres, outbox.MySQL), func(s *shop) {
		late := s.record(s.topic, "late")
		tx := s.begin(late)
		rolledBack := s.begin(s.record(s.topic, "never"))
		s.add(600)
		// The deletion must not wait for the open transactions, as DELETE ... IN does on MariaDB.
		p := s.start()
		p.awaitRows(0)
		s.verifySent()

		require.NoError(s, rolledBack.Rollback())
		require.NoError(s, tx.Commit())
		s.expect(late)
		s.verify()
		require.Empty(s, p.events.failuresOf(""))
	})
}

func TestRestoredDatabaseSendsOnlyItsNewRows(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		s.add(2)
		s.drain()
		s.add(3)
		restore := s.backUp()
		s.add(10)
		s.drain(smallBatches)

		restore()
		s.reuseIDs()
		s.add(10)
		require.Equal(s, 15, query[int](s, `SELECT max(id) FROM {}`), "the receipts must list these IDs")
		s.drain()
		s.verify()
	})
}

func TestRowsThatAFailoverBringsBackAreNotSentAgain(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		s.add(6)
		p := s.process(smallBatches)
		resume := p.freezeAt(selectRows, false)
		failOver := s.backUp()
		resume()
		p.awaitRows(0)
		p.awaitPoll()

		failOver()
		s.add(3)
		s.verify()
		p.awaitPoll()
		require.EqualValues(s, 6, p.Stats().RecoveredRows)
	})
}

// The replica lacks the deletion of the first batch when it gets that of the second.
func TestFailoverBetweenTwoDeletionsIsNoticed(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		s.add(10)
		p := s.process(unaware, smallBatches)
		secondDeletion := p.sql.Inject(sqlfault.Fault{Match: sqlDelete, Skip: 1, Action: sqlfault.FreezeBefore})
		resume := p.freezeAt(selectRows, false)
		failOver := s.backUp()
		resume()
		s.awaitHit(secondDeletion)

		failOver()
		secondDeletion.Release()
		s.verify()
	})
}

func TestRestoreFromBeforeAResetSendsNothingAgain(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(1)
	s.drain()
	s.add(3)
	box, restore := query[string](s, `SELECT box FROM {_state}`), s.backUp()
	require.NoError(t, s.box.Reset(t.Context(), s.db))
	s.drain()
	restore()
	s.exec(`UPDATE {_state} SET box = ?`, box)
	s.add(2)
	s.drain()
	s.verify()
}

// docs/reference/sql.md advises discarding such rows again.
func TestRestoreBringsBackADiscardedRow(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(1)
	s.drain()
	s.store(s.record("ordres", "misspelled"))
	restore := s.backUp()
	discard := func() int64 {
		n, err := s.box.DiscardTopic(t.Context(), s.db, "ordres")
		require.NoError(t, err)
		return n
	}
	require.EqualValues(t, 1, discard())
	restore()
	require.EqualValues(t, 1, discard())
	s.drain()
	s.verify()
}
