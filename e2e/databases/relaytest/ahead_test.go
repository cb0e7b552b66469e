package relaytest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit"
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

func pass(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // the bubble's clock
	synctest.Wait()
}

func (p *process) countSelects() *sqlfault.Injection {
	return p.sql.Inject(sqlfault.Fault{Match: sqlSelectRows, Times: sqlfault.Forever})
}

func TestNextBatchIsReadDuringTheCommitAndOnlyThen(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.add(10)
		selects := p.countSelects()
		resume := p.freezeAt(commitRows, false)
		synctest.Wait()
		require.Equal(s, 2, selects.Hits())
		resume()
		pass(time.Second)
		require.Equal(s, 3, selects.Hits(), "rows were read twice")
		require.Equal(s, []int{4, 4, 2}, p.events.batchSizes())
		s.verify()
	}, smallBatches, outbox.PollEvery(time.Hour))
}

func TestNothingIsReadAheadWithoutABacklogOrWithoutRoom(t *testing.T) {
	for name, limit := range map[string]outbox.RelayOpt{"no backlog": outbox.BatchSize(6), "no room": outbox.BatchBytes(3500)} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(s *shop, p *process) {
				for range 5 {
					s.send(padded(s.record(s.topic, "key"), 1000))
				}
				selects := p.countSelects()
				resume := p.freezeAt(commitRows, false)
				synctest.Wait()
				require.Equal(s, 1, selects.Hits())
				resume()
				s.verify()
			}, limit)
		})
	}
}

func TestRowsThatWereReadAheadDoNotOvertakeALateOne(t *testing.T) {
	onEach(t, kindsOf(outbox.Postgres, outbox.MySQL), func(s *shop) {
		late := s.record(s.topic, "late")
		tx := s.begin(late)
		s.add(4)
		p := s.process(smallBatches)
		resume := p.freezeAt(step{statement: sqlSelectRows, skip: 1}, false)
		require.NoError(s, tx.Commit())
		s.expect(late)
		s.send(s.record(s.topic, "late"))
		resume()
		s.verify()
	})
}

func TestRowsThatWereReadAheadDoNotOvertakeARejectedOne(t *testing.T) {
	inBubble(t, func(s *shop, p *process) {
		s.send(s.recordsWithKey(s.topic, "key", 10)...)
		corruptFirstRow(s)
		p.start()
		pass(time.Second)
		require.Equal(s, 10, s.rows())
		s.exec(`UPDATE {} SET headers = NULL`)
		require.NoError(s, s.box.PutBack(s.Context(), s.db))
		s.verify()
	}, smallBatches)
}

// The late row commits after the rows around it were read ahead, and before the proof that all their gaps are final.
func TestProofClosesNoGapThatWasReadAhead(t *testing.T) {
	s := newShop(t, dbtest.Postgres)
	require.NoError(t, s.begin(s.record(s.topic, "never")).Rollback()) // no proof is tried without a gap
	s.add(beyondMargin)
	late := s.record(s.topic, "late")
	tx := s.begin(late)
	s.add(beyondMargin)
	p := s.process(outbox.BatchSize(beyondMargin))
	resume := p.freezeAt(step{statement: sqlSelectRows, skip: 1}, true)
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
		pass(time.Second)
		p.addAndAwaitBatch()
		s.add(1)
		resume := func() {}
		p.sql.Inject(sqlfault.Fault{Match: sqlSelectRows, OnHit: func() { resume = s.cluster.StallMarkers() }})
		for range 3 {
			pass(100 * time.Millisecond)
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
		pass(time.Minute)
		p.addAndAwaitBatch()
		before := p.net.Requests(int16(kmsg.DescribeTransactions))
		pass(100 * time.Millisecond)
		require.Equal(s, before, p.net.Requests(int16(kmsg.DescribeTransactions)))
		s.verify()
	})
}
