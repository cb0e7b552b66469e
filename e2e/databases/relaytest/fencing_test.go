package relaytest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

func TestCommitJustBeforeTheFenceIsRecovered(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(5)
	predecessor := s.process(unaware)
	dies := predecessor.sql.Inject(sqlfault.Fault{Match: sqlDelete, Action: sqlfault.FailBefore, OnHit: predecessor.crash})
	commit := predecessor.freezeAt(commitRows, false)
	successor := s.process(eager)
	fence := successor.freezeAt(initialize, false)

	commit()
	s.awaitHit(dies)
	fence()
	successor.awaitPoll()
	s.verify()
	successor.stop()
	require.EqualValues(t, 5, successor.Stats().RecoveredRows)
}

func TestCommitInDoubtIsResolvedByTheReceipts(t *testing.T) {
	t.Parallel()
	for name, isCommitted := range map[string]bool{"committed": true, "aborted": false} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite)
			s.add(5)
			p := s.process(outbox.Timeout(10 * time.Second)) // any other step that exceeded it would change the stats
			p.freezeAt(commitRows, isCommitted)
			p.net.DownAll()
			p.await("the commit to fail", func() bool { return len(p.events.failuresOf("send")) > 0 })
			p.net.UpAll()
			p.awaitPoll()
			s.verify()
			p.stop()
			require.EqualValues(t, pick(isCommitted, 5, 0), p.Stats().RecoveredRows)
			require.EqualValues(t, pick(isCommitted, 0, 5), p.Stats().Rows)
		})
	}
}

func (s *shop) upgradeToTV2() {
	req, update := kmsg.NewPtrUpdateFeaturesRequest(), kmsg.NewUpdateFeaturesRequestFeatureUpdate()
	update.Feature, update.MaxVersionLevel, update.UpgradeType = "transaction.version", 2, 1
	req.FeatureUpdates = append(req.FeatureUpdates, update)
	resp, err := req.RequestWith(s.Context(), s.client())
	require.NoError(s, err)
	require.Zero(s, resp.ErrorCode)
}

// An upgrade makes Begin initialize the session again. If the ID has expired, that succeeds for a zombie.
func TestZombieThatBeginReinitializesSendsNothing(t *testing.T) {
	s := newShop(t, dbtest.SQLite, txntest.TransactionVersion(0))
	s.add(5)
	zombie := s.process(unaware)
	wake := zombie.freezeAt(selectRows, true)
	s.drain()
	s.upgradeToTV2()
	// Kafka cannot describe an expired ID, and ignores the identity in a request for it. txntest would still fence.
	zombie.net.Inject(faultnet.Fault{
		Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: kerr.TransactionalIDNotFound.Code,
	})
	expired := zombie.net.Inject(faultnet.Fault{
		Key: int16(kmsg.InitProducerID), Node: faultnet.Any, Action: faultnet.Rewrite,
		EditRequest: func(req kmsg.Request) {
			r := req.(*kmsg.InitProducerIDRequest)
			r.ProducerID, r.ProducerEpoch = -1, -1
		},
	})

	wake()
	s.add(5)
	zombie.awaitRows(0)
	s.verify()
	require.Equal(t, 1, expired.Hits())
	require.Empty(t, zombie.events.failuresOf(""), "Begin has failed")
}

func TestOtherNameIsRejectedUntilReset(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		s.add(3)
		s.drain()
		s.add(3)
		s.name = "renamed"
		p := s.start()
		err := p.result()
		require.ErrorIs(s, err, outbox.ErrOtherName)
		require.ErrorContains(s, err, `use "relay"`)
		require.Equal(s, 3, s.rows())

		reset(s)
		p.start()
		s.verify()
	})
}

func TestOnlyOneOfTwoNamesWinsANewOutbox(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(3)
	loser := s.process()
	wake := loser.freezeAt(takeLease, false)
	s.name = "winner"
	s.drain()
	wake()
	require.ErrorIs(t, loser.result(), outbox.ErrOtherName)
	require.Equal(t, "winner", query[string](s, `SELECT name FROM {_state}`))
	s.verify()
}

func TestStandbyLeavesAWorkingRelayAlone(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	active := s.start(outbox.Lease(200 * time.Millisecond))
	active.awaitPoll()
	owner := s.owner()

	// The heartbeat must continue while the active relay waits for Kafka.
	slow := active.net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.Delay})
	s.add(3)
	s.awaitHit(slow)
	standby := s.process(outbox.Lease(time.Second))
	// Each read waits for a whole heartbeat. Otherwise a slow machine would justify a takeover.
	reads := standby.sql.Inject(sqlfault.Fault{Match: sqlReadState, Times: sqlfault.Forever, OnHit: func() {
		select {
		case <-active.sql.Inject(sqlfault.Fault{Match: sqlHeartbeat, Skip: 1}).Hit():
		case <-t.Context().Done():
		}
	}})
	attempts := standby.sql.Inject(sqlfault.Fault{Match: sqlTakeLease}) // the next heartbeat may make one fail
	standby.start()
	standby.await("the standby to watch for longer than its lease", func() bool {
		require.Zero(t, attempts.Hits(), "it has tried to take over")
		return reads.Hits() > 12
	})
	slow.Remove()
	s.verify()
	require.Equal(t, owner, s.owner())
	require.Equal(t, outbox.Status{}, standby.Status())
	require.Zero(t, standby.net.Requests(int16(kmsg.InitProducerID)))
	require.EqualValues(t, 1, active.Stats().Recoveries)
}

func TestIdleRelayLearnsOfATakeoverFromItsHeartbeat(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	first := s.start(outbox.Lease(4 * time.Second))
	first.awaitPoll()
	stuck := first.sql.Inject(sqlfault.Fault{Match: sqlHeartbeat, Action: sqlfault.FreezeBefore})
	s.awaitHit(stuck)
	second := s.start(eager)
	second.awaitPoll()
	// A late heartbeat of the second must not hand the lease back.
	first.sql.Inject(sqlfault.Fault{Match: sqlTakeLease, Action: sqlfault.Hang, Times: sqlfault.Forever})
	stuck.Release()
	first.await("it to stand by", func() bool { return !first.Status().Active })
	s.add(3)
	s.verify()
	require.Zero(t, first.Stats().Rows)
}

func TestStandbyDoesNotCountADatabaseOutageAgainstTheOwner(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.start(unaware).awaitPoll()
	standby := s.process(outbox.Lease(time.Second))
	outage := standby.sql.Inject(sqlfault.Fault{Match: sqlReadState, Skip: 1, Times: sqlfault.Forever, Action: sqlfault.FailBefore})
	secondRead := standby.sql.Inject(sqlfault.Fault{Match: sqlReadState, Skip: 2})
	early := standby.sql.Inject(sqlfault.Fault{Match: sqlTakeLease, If: func() bool { return !isClosed(secondRead.Hit()) }})
	standby.start()
	_ = standby.awaitErr(sqlfault.ErrInjected)
	standby.await("the outage to outlast the lease", func() bool { return outage.Hits() >= 12 })
	outage.Release()
	standby.awaitPoll()
	require.Zero(t, early.Hits(), "it took over at its first read after the outage")
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestRowIsSentAgainIfTheCoordinatorRejectsItsCommit(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.add(1)
	p := s.start()
	p.awaitRows(0)
	abort := s.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TransactionAbortable.Code})
	s.add(1)
	s.verify()
	require.Equal(t, 1, abort.Hits())
	all, err := readback.All(t.Context(), s.clientOpts, s.topic)
	require.NoError(t, err)
	require.Len(t, all, 3, "the aborted copy is in the log too")
}
