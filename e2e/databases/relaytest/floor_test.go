package relaytest_test

import (
	"errors"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// beyondMargin is more rows than a poll reads below its floor.
const beyondMargin = 300

// raiseFloor returns once the floor is far above the rows that wait.
func (p *process) raiseFloor(waiting int) {
	p.shop.add(beyondMargin)
	p.awaitRows(waiting)
	p.awaitPoll()
}

// beforePoll lets a poll be the first statement that sees the changes of do.
func (p *process) beforePoll(do func()) {
	frozen := p.sql.Inject(sqlfault.Fault{Match: sqlSelect, Action: sqlfault.FreezeBefore})
	p.shop.awaitHit(frozen)
	do()
	frozen.Release()
}

func (s *shop) recordsWithKey(topic, key string, n int) (records []*kgo.Record) {
	for range n {
		records = append(records, s.record(topic, key))
	}
	return records
}

func TestRowsThatCommitBelowTheFloorAreNotOvertaken(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ late, rolledBack int }{"narrow gap": {1, 0}, "wide gap": {400, 0}, "joined gaps": {400, 400}} {
		t.Run(name, func(t *testing.T) {
			onEach(t, kindsOf(outbox.Postgres, outbox.MySQL), func(s *shop) {
				late := s.recordsWithKey(s.topic, "late", c.late)
				tx := s.begin(late...)
				s.store(s.record("missing", "key"), s.record(s.topic, "failed"), s.record(s.topic, "failed"))
				s.exec(`UPDATE {} SET failure = 'too large' WHERE id = ?`, c.late+2)
				require.NoError(s, s.begin(s.records(s.topic, c.rolledBack)...).Rollback())
				p := s.start()
				p.raiseFloor(3)
				if s.database.Kind == dbtest.Postgres {
					p.awaitProofs()
				}
				p.beforePoll(func() {
					require.NoError(s, tx.Commit())
					s.expect(late...)
					s.send(s.record(s.topic, "late"))
				})
				p.awaitRows(3)
				s.verifySent()
			})
		})
	}
}

// awaitProofs returns once the relay has twice tried to close its gaps.
func (p *process) awaitProofs() {
	for range 2 {
		tried := p.sql.Inject(sqlfault.Fault{Match: "pg_locks"})
		p.await("a proof", func() bool { // none is tried without a gap
			require.NoError(p.shop, p.shop.begin(p.shop.record(p.shop.topic, "never")).Rollback())
			p.shop.add(1)
			return tried.Hits() > 0
		})
	}
	p.awaitPoll()
}

func TestSequenceWithACacheProvesNothing(t *testing.T) {
	s := newShop(t, dbtest.Postgres)
	s.exec(`ALTER TABLE {} ALTER id SET CACHE 1000`)
	early, err := s.db.Conn(t.Context())
	require.NoError(t, err)
	defer early.Close()
	addEarly := func() {
		tx, err := early.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		r := s.record(s.topic, "cached")
		require.NoError(t, errors.Join(s.box.Add(t.Context(), tx, r), tx.Commit()))
		s.expect(r)
	}
	addEarly()
	p := s.start()
	p.raiseFloor(0)
	p.awaitProofs()
	p.beforePoll(func() {
		addEarly()
		s.send(s.record(s.topic, "cached"))
	})
	s.verify()
}

func TestRowsBehindAFailedOneAreNotOvertaken(t *testing.T) {
	t.Parallel()
	for name, statement := range map[string]string{"put back": `UPDATE {} SET failure = NULL, headers = NULL WHERE id = 1`, "discarded": `DELETE FROM {} WHERE id = 1`} {
		t.Run(name, func(t *testing.T) {
			onEach(t, dbtest.Kinds(), func(s *shop) {
				held := s.recordsWithKey(s.topic, "held", 3)
				s.store(held...)
				corruptFirstRow(s)
				p := s.start()
				p.raiseFloor(3)
				p.beforePoll(func() {
					s.exec(statement)
					s.expect(held[3-s.rows():]...)
					s.send(s.record(s.topic, "held"))
				})
				s.verify()
			})
		})
	}
}

func TestRepairedTopicIsSentInOrder(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		p := s.start()
		s.send(s.records("later", 3)...)
		p.raiseFloor(3)
		s.createTopic("later", 1)
		p.await("the repair to be noticed", func() bool {
			s.send(s.records("later", 3)...)
			return p.Status().Err == nil
		})
		s.verify()
	})
}

func TestReusedIDsAreSentInOrder(t *testing.T) {
	t.Parallel()
	for name, n := range map[string]int{"below the floor": 3, "past the floor": 2 * beyondMargin} {
		t.Run(name, func(t *testing.T) {
			onEach(t, dbtest.Kinds(), func(s *shop) {
				p := s.start()
				p.raiseFloor(0)
				if s.database.Kind == dbtest.SQLite {
					s.reuseIDs()
				} else {
					s.exec(`TRUNCATE {}` + pick(s.database.Kind == dbtest.Postgres, ` RESTART IDENTITY`, ``))
				}
				p.beforePoll(func() {
					s.add(n)
					require.Equal(s, n, query[int](s, `SELECT max(id) FROM {}`))
				})
				s.verify()
			})
		})
	}
}

func TestHealthyRelayNeedsOneQueryForABatch(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		p := s.process()
		p.sql.Inject(sqlfault.Fault{Match: sqlCount, Action: sqlfault.FailBefore, Times: sqlfault.Forever}) // its rows are looked up
		p.start().awaitPoll()
		others := p.sql.Inject(sqlfault.Fault{Match: `length\(failure\)|DESC|pg_locks|BEGIN|SET TRANSACTION`, Times: sqlfault.Forever})
		for range 3 {
			p.raiseFloor(0)
		}
		require.Zero(s, others.Hits())
		s.verify()
	})
}

var errCanceled = &mysql.MySQLError{Number: 1969, Message: "max_statement_time exceeded"}

func TestQueryThatTheDatabaseCancelsIsDivided(t *testing.T) {
	t.Parallel()
	for name, statement := range map[string]string{"poll": sqlSelect, "takeover": sqlTopics, "count": sqlCount, "gap": `DESC LIMIT 1$`} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, dbtest.MariaDB)
			s.add(3)
			s.exec(`ALTER TABLE {} AUTO_INCREMENT = 1000000`)
			s.add(3)
			p := s.process()
			canceled := p.sql.Inject(sqlfault.Fault{Match: statement, Times: 2, Action: sqlfault.FailBefore, Err: errCanceled})
			resume := p.freezeAt(step{statement: sqlDelete}, false)
			p.await("a count", func() bool { return p.Status().Backlog != nil })
			require.EqualValues(t, 6, p.Status().Backlog.Rows)
			resume()
			s.verify()
			p.await("both timeouts", func() bool { return canceled.Hits() == 2 })
			p.awaitPoll()
			require.Empty(t, p.events.failuresOf(""))
		})
	}
}

func TestFailedRowsAreListedInPagesAfterATimeout(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(3)
	s.exec(`UPDATE {} SET failure = 'too large' WHERE id > 1`)
	p := s.process()
	canceled := p.sql.Inject(sqlfault.Fault{Action: sqlfault.FailBefore, Err: errCanceled})
	failed, err := s.box.Failed(t.Context(), p.db, 10)
	require.NoError(t, err)
	require.Equal(t, s.awaitFailed(2), failed)
	require.Equal(t, 1, canceled.Hits())
}

// There are more failed rows than one review takes, and the gaps between them are joined.
func TestPutBackAmongGapsTakesFewPolls(t *testing.T) {
	s := newShop(t, dbtest.MariaDB)
	const failed = 5000
	s.exec(`INSERT INTO {} (id, nonce, key_hash, topic, "partition", failure) SELECT 2 * seq, 0, seq, 'other', 0, 'too large' FROM seq_1_to_5000`)
	s.createTopic("other", 1)
	p := s.start()
	p.raiseFloor(failed)
	for i, id := range []int64{3000, 2} {
		var checks, deletion *sqlfault.Injection
		p.beforePoll(func() {
			require.NoError(t, s.box.PutBack(t.Context(), s.db, id))
			checks = p.sql.Inject(sqlfault.Fault{Match: `DESC LIMIT 1$`, Times: sqlfault.Forever})
			deletion = p.sql.Inject(sqlfault.Fault{Match: sqlDelete, OnHit: checks.Release})
		})
		s.awaitHit(deletion)
		require.LessOrEqual(t, checks.Hits(), 3, "no topic is sent until the row is released")
		p.awaitRows(failed - 1 - i)
	}
}
