package relaytest_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// ignore makes statements such as "DELETE ON {}" succeed without changing a row, as row-level security does.
func (s *shop) ignore(event string) (undo func()) {
	if s.database.Kind == dbtest.SQLite {
		s.exec(`CREATE TRIGGER skip BEFORE ` + event + ` BEGIN SELECT RAISE(IGNORE); END`)
		return func() { s.exec(`DROP TRIGGER skip`) }
	}
	const function = `CREATE OR REPLACE FUNCTION {_skip}() RETURNS trigger LANGUAGE plpgsql AS `
	s.exec(function + `'BEGIN RETURN NULL; END'`)
	s.exec(`CREATE TRIGGER skip BEFORE ` + event + ` FOR EACH ROW EXECUTE FUNCTION {_skip}()`)
	return func() { s.exec(function + `'BEGIN RETURN coalesce(NEW, OLD); END'`) }
}

func TestWriteWithoutEffectStopsTheRelayUntilItWorks(t *testing.T) {
	t.Parallel()
	for op, event := range map[string]string{"delete": `DELETE ON {}`, "set aside": `UPDATE ON {}`, "lease": `UPDATE ON {_state}`} {
		t.Run(op, func(t *testing.T) {
			onEach(t, kindsOf(outbox.Postgres, outbox.SQLite), func(s *shop) {
				s.store(s.record(s.topic, "corrupt"))
				corruptFirstRow(s)
				s.add(10)
				undo := s.ignore(event)
				p := s.start(smallBatches)
				p.awaitFailure(op, "has no effect", 0)
				p.awaitFailure(op, "has no effect", 1) // recovery finds the same
				p.awaitText("row-level security")
				undo()
				p.awaitRows(1)
				s.verifySent()
			})
		})
	}
}

func TestReadOnlyConnectionIsDiscarded(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		s.add(10)
		p := s.process()
		p.db.SetMaxOpenConns(1)
		_, err := p.db.ExecContext(s.Context(), map[outbox.Dialect]string{
			outbox.Postgres: "SET default_transaction_read_only = on",
			outbox.MySQL:    "SET SESSION TRANSACTION READ ONLY",
			outbox.SQLite:   "PRAGMA query_only = true",
		}[s.database.Dialect()])
		require.NoError(s, err)
		terminated := p.sql.Inject(sqlfault.Fault{Match: "pg_terminate_backend"})
		p.start().awaitRows(0)
		s.verifySent()
		require.Equal(s, pick(s.database.Kind == dbtest.Postgres, 1, 0), terminated.Hits(), "PgBouncer must lose its connection too")
		require.NotEmpty(s, p.events.failuresOf("lease"))
	})
}
