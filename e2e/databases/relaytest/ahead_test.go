package relaytest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

// sqlSelectRows matches the queries that read records, and not only their heads.
const sqlSelectRows = `^SELECT coalesce.+ nonce, `

// inBubble runs a test with a simulated clock. Its process has not been started.
func inBubble(t *testing.T, test func(*shop, *process), opts ...outbox.RelayOpt) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := shopIn(t, dbtest.New(t, dbtest.SQLite)).embed(txntest.InMemory()).migrate()
		s.netOpts = []faultnet.Option{faultnet.WithDialer(testkit.DialerOf(t, s.clientOpts))}
		test(s, s.process(opts...))
	})
}

func (p *process) countSelects() *sqlfault.Injection {
	return p.sql.Inject(sqlfault.Fault{Match: sqlSelectRows, Times: sqlfault.Forever})
}

// largeBatch is enough rows for reading ahead.
const largeBatch = 300

var (
	largeBatches = outbox.BatchSize(largeBatch)
	readAhead    = step{name: "reading ahead", statement: sqlSelectRows, skip: 1}
	checkBelow   = step{name: "the check below", statement: sqlSelect, skip: 2}
)

func TestNextBatchIsReadDuringTheCommit(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.add(3 * largeBatch)
		selects := p.countSelects()
		resume := p.freezeAt(commitRows, false)
		synctest.Wait()
		require.Equal(s, 2, selects.Hits())
		resume()
		bubble.Pass(time.Second)
		require.Equal(s, 3+2, selects.Hits(), "only the table's end is read twice")
		require.Equal(s, []int{largeBatch, largeBatch, largeBatch}, p.events.batchSizes())
		s.verify()
	}, largeBatches, outbox.PollEvery(time.Hour))
}

func TestRowsAddedDuringACommitJoinTheBacklogsLastBatch(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.add(largeBatch + 1)
		resume := p.freezeAt(commitRows, false)
		synctest.Wait()
		s.add(20)
		resume()
		bubble.Pass(time.Second)
		require.Equal(s, []int{largeBatch, 21}, p.events.batchSizes())
	}, largeBatches, outbox.PollEvery(time.Hour))
}

func TestNothingIsReadAheadUnlessThatHelps(t *testing.T) {
	for name, limit := range map[string]outbox.RelayOpt{"no backlog": outbox.BatchSize(1000), "small batch": smallBatches, "no room": outbox.BatchBytes(4000)} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(s *shop, p *process) {
				s.add(2 * largeBatch)
				selects := p.countSelects()
				resume := p.freezeAt(commitRows, false)
				synctest.Wait()
				require.Equal(s, 1, selects.Hits())
				resume()
			}, largeBatches, limit)
		})
	}
}

func TestSlowReadAheadHidesNoCommit(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.add(2 * largeBatch)
		resume := p.freezeAt(readAhead, false)
		bubble.Pass(time.Second)
		require.EqualValues(s, largeBatch, p.Stats().Rows)
		resume()
		s.verify()
	}, largeBatches)
}

func TestFailedCommitDoesNotWaitForTheReadAhead(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.add(2 * largeBatch)
		reading := p.sql.Inject(sqlfault.Fault{Match: sqlSelectRows, Skip: 1, Action: sqlfault.Hang})
		resume := p.freezeAt(commitRows, false) // or the commit could succeed before the read begins
		synctest.Wait()
		require.Equal(s, 1, reading.Hits())
		p.nc.Close()
		resume()
		bubble.Pass(5 * time.Second)
		require.True(s, p.hasReturned())
	}, largeBatches, unaware)
}

func TestTimeoutOfTheReadAheadShrinksTheBatch(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.add(2 * largeBatch)
		p.sql.Inject(sqlfault.Fault{Match: sqlSelectRows, Skip: 1, Action: sqlfault.FailBefore, Err: &mysql.MySQLError{Number: 3024}})
		p.start()
		s.verify()
		require.Equal(s, []int{largeBatch, largeBatch / 2}, p.events.batchSizes()[:2])
	}, largeBatches)
}

func TestRowsThatWereReadAheadAreSentOnceAfterATakeover(t *testing.T) {
	t.Parallel()
	for _, at := range []step{readAhead, checkBelow} {
		t.Run(at.name, func(t *testing.T) {
			onEach(t, dbtest.Kinds(), func(s *shop) {
				s.add(3 * largeBatch)
				zombie := s.process(unaware, largeBatches)
				wake := zombie.freezeAt(at, true)
				successor := s.start(eager)
				successor.awaitRows(0)
				wake()
				zombie.await("the zombie to stand by", func() bool { return !zombie.Status().Active })
				s.verify()
			})
		})
	}
}

func TestRowsThatWereReadAheadDoNotOvertakeALateOne(t *testing.T) {
	onEach(t, kindsOf(outbox.Postgres, outbox.MySQL), func(s *shop) {
		s.add(largeBatch - 1)
		late := s.record(s.topic, "late")
		tx := s.begin(late)
		s.add(2)
		p := s.process(largeBatches)
		resume := p.freezeAt(readAhead, false)
		require.NoError(s, tx.Commit())
		s.expect(late)
		s.send(s.recordsWithKey(s.topic, "late", largeBatch)...)
		resume()
		s.verify()
	})
}

func TestRowsThatWereReadAheadDoNotOvertakeARejectedOne(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.send(s.recordsWithKey(s.topic, "key", 2*largeBatch)...)
		corruptFirstRow(s)
		p.start()
		bubble.Pass(time.Second)
		require.Equal(s, 2*largeBatch, s.rows())
		s.exec(`UPDATE {} SET headers = NULL`)
		require.NoError(s, s.box.PutBack(s.Context(), s.db))
		s.verify()
	}, largeBatches)
}

// The late row commits after the rows around it were read ahead, and before the proof that all their gaps are final.
func TestProofClosesNoGapThatWasReadAhead(t *testing.T) {
	s := newShop(t, dbtest.Postgres)
	require.NoError(t, s.begin(s.record(s.topic, "never")).Rollback()) // no proof is tried without a gap
	s.add(largeBatch)
	late := s.record(s.topic, "late")
	tx := s.begin(late)
	s.add(largeBatch)
	p := s.process(largeBatches)
	resume := p.freezeAt(readAhead, true)
	frozenAt := time.Now()
	require.NoError(t, tx.Commit())
	s.expect(late)
	s.send(s.record(s.topic, "late"))
	s.await("the relay's next review to be due", func() bool { return time.Since(frozenAt) > 100*time.Millisecond })
	proofs := p.sql.Inject(sqlfault.Fault{Match: "pg_locks"})
	resume()
	s.verify()
	require.Positive(t, proofs.Hits())
}

// addAndAwaitBatch returns at the moment when a new row has been deleted.
func (p *process) addAndAwaitBatch() {
	ctx, cancel := context.WithTimeout(p.shop.Context(), patience)
	defer cancel()
	p.sql.Inject(sqlfault.Fault{Match: sqlAdvance, OnHit: cancel})
	p.shop.add(1)
	<-ctx.Done()
	synctest.Wait()
}

func TestSteadyRelayPollsOnceTheLastMarkersAreWritten(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		p.start()
		bubble.Pass(time.Second)
		p.addAndAwaitBatch()
		s.add(1)
		resume := func() {}
		p.sql.Inject(sqlfault.Fault{Match: sqlSelectRows, OnHit: func() { resume = s.cluster.StallMarkers() }})
		for range 3 {
			bubble.Pass(100 * time.Millisecond)
			s.add(1)
		}
		resume()
		s.verify()
		require.Equal(s, []int{1, 1, 3}, p.events.batchSizes())
	})
}

func TestRelayDoesNotAskForTheMarkersOfASingleBatch(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		p.start()
		bubble.Pass(time.Minute)
		p.addAndAwaitBatch()
		before := p.net.Requests(int16(kmsg.DescribeTransactions))
		bubble.Pass(100 * time.Millisecond)
		require.Equal(s, before, p.net.Requests(int16(kmsg.DescribeTransactions)))
		s.verify()
	})
}
