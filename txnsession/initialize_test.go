package txnsession_test

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Initialize tries for as long as its context allows, while the cluster is not ready. kgo's own
// lookups stop after 20 tries.
func TestInitializeIsLimitedByItsContextAlone(t *testing.T) {
	t.Parallel()
	for _, key := range []kmsg.Key{kmsg.FindCoordinator, kmsg.InitProducerID} {
		onTV2(t, func(t *testing.T, k *kit) {
			busy := k.inject(key, faultnet.Answer, 25, kerr.CoordinatorNotAvailable.Code)
			require.NoError(t, k.session("id").Initialize(k.Ctx()))
			require.Equal(t, 25, busy.Hits())
		})
	}
}

// Initialize first finds out what became of an unresolved commit or abort. Nothing of that
// transaction can be committed by the next one.
func TestInitializeAfterAnUnresolvedRequest(t *testing.T) {
	t.Parallel()
	eachBackend(t, func(t *testing.T, b testkit.Backend) {
		for name, c := range map[string]struct {
			leave func(*kit, *txnsession.Session)
			want  txnsession.Verdict
		}{
			"commit that never arrived": {func(k *kit, s *txnsession.Session) { k.leaveUnresolved(s, faultnet.CutBefore) }, txnsession.Aborted},
			"commit that arrived":       {func(k *kit, s *txnsession.Session) { k.leaveUnresolved(s, faultnet.CutAfter) }, txnsession.Committed},
			"abort that never arrived": {func(k *kit, s *txnsession.Session) {
				cut := k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0)
				defer cut.Remove()
				require.True(k, txnsession.IsNotCommitted(s.Abort(k.until(cut, 1))))
			}, txnsession.Aborted},
			// The outcome that a failed Initialize looked up must survive the next
			// Initialize.
			"commit that arrived, and an Initialize": {func(k *kit, s *txnsession.Session) {
				k.leaveUnresolved(s, faultnet.CutAfter)
				busy := k.inject(kmsg.InitProducerID, faultnet.Answer, forever, kerr.CoordinatorLoadInProgress.Code)
				defer busy.Remove()
				require.Error(k, s.Initialize(k.until(busy, 10)))
			}, txnsession.Committed},
		} {
			t.Run(name, func(t *testing.T) {
				if c.want == txnsession.Aborted && b.Kafka != nil {
					kafkatest.Needs(t, kafkatest.DescribeTransactions) // or its own abort cannot be told from a takeover
				}
				onBackend(t, b, func(t *testing.T, k *kit) {
					s, _ := k.open("id", "r")
					c.leave(k, s)
					require.NoError(t, s.Initialize(k.Ctx()))
					verdict, evidence := k.outcome(s)
					require.Equal(t, c.want, verdict, "%+v", evidence)
					k.commitNext(s, "next")
					want := []string{"next"}
					if c.want == txnsession.Committed {
						want = []string{"r", "next"}
					}
					require.Equal(t, want, k.committed())
				})
			})
		}
	})
}

// InitProducerId may have aborted the transaction, or a late copy of the EndTxn came before it.
// Without a record there is no marker that shows which.
func TestInitializeAfterAnUnresolvedCommitOfOffsets(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		require.NoError(t, k.sendOffsets(k.Ctx(), s))
		k.leaveUnresolved(s, faultnet.CutBefore)
		require.NoError(t, s.Initialize(k.Ctx()))
		verdict, evidence := k.outcome(s)
		require.Equal(t, txnsession.Unknown, verdict, "%+v", evidence)
	})
}

// While the coordinator cannot be queried, the commit stays unresolved.
func TestInitializeWhenItsQueryGetsNoResponse(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r")
		k.leaveUnresolved(s, faultnet.CutBefore)
		require.False(t, s.Reusable())
		err := s.Initialize(k.until(k.inject(kmsg.DescribeTransactions, faultnet.CutBefore, forever, 0), 3))
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.Equal(t, txnsession.StateCommitting, s.State())
	})
}

// What is certainly not committed stays so. If Initialize failed, the transaction it
// should have aborted cannot be recovered for a commit.
func TestKeepPreparedAfterAFailedInitialize(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "r", txnsession.TwoPhaseCommit())
		w.txn.Fail(kerr.InvalidRecord)
		require.True(t, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
		cut := k.inject(kmsg.InitProducerID, faultnet.CutBefore, forever, 0)
		require.Error(t, s.Initialize(k.until(cut, 1)))
		cut.Remove()
		require.Equal(t, txnsession.StateUninitialized, s.State())
		err := s.InitializeKeepPrepared(k.Ctx())
		require.ErrorIs(t, err, txnsession.ErrState)
		require.Equal(t, []string{"Initialize", "Outcome", "Close"}, allowed(t, err))
		require.Empty(t, w.settled)
		require.NoError(t, s.Initialize(k.Ctx()))
		require.Equal(t, []txnsession.Verdict{txnsession.Aborted}, w.settled)
		require.Empty(t, k.committed())
	}, txntest.KIP939())
}

// Programs make new sessions while no broker can be reached. Those must cost nothing once they
// are closed.
func TestSessionsWithoutABrokerLeaveNothing(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		k.Net.DownAll()
		before := runtime.NumGoroutine()
		for range 100 {
			s, err := txnsession.New(k.nc, "id")
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
			require.Error(t, s.Initialize(ctx))
			cancel()
			require.False(t, s.Reusable())
			require.NoError(t, s.Close(context.Background()))
		}
		require.Eventually(t, func() bool { return runtime.NumGoroutine() < before+20 }, time.Minute, 10*time.Millisecond, "goroutines end")
	})
}

// The connection for InitProducerId opens while the lookups that precede it are in flight.
func TestInitializeConnectsDuringItsLookups(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s := k.session("id")
		conns := func() map[uint64]bool {
			open := make(map[uint64]bool)
			for _, r := range k.Net.Log() {
				open[r.Conn] = true
			}
			return open
		}
		_, err := door.Of(k.nc).Coordinators(k.Ctx(), []string{"id"})
		require.NoError(t, err)
		described := k.inject(kmsg.DescribeTransactions, faultnet.Delay, 1, 0)
		done := make(chan error)
		go func() { done <- s.Initialize(k.Ctx()) }()
		require.NoError(t, described.WaitHits(k.Ctx(), 1))
		synctest.Wait()
		before := conns()
		described.Release()
		require.NoError(t, <-done)
		require.Equal(t, before, conns())
	})
}

// docs/reference/errors.md advises calling Initialize to continue without the outcome.
func TestInitializeContinuesAfterAnOutcomeThatCannotBeRead(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := after(openSession, loseResponse(commitCall))(e)
		deny := func(key kmsg.Key, code *kerr.Error) *txntest.Injection {
			return e.Cluster.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Action: txntest.Answer, Code: code.Code, Times: -1})
		}
		deny(kmsg.DescribeTransactions, kerr.TransactionalIDAuthorizationFailed)
		unreadable := deny(kmsg.Fetch, kerr.TopicAuthorizationFailed)
		require.Equal(t, txnsession.Unknown, verdictOf(e, session))
		require.ErrorIs(t, session.Begin(t.Context()), txnsession.ErrState)

		require.NoError(t, session.Initialize(t.Context()))
		e.Begin(session, "cake")
		require.NoError(t, session.Commit(t.Context()))
		unreadable.Remove()
		e.RequireCommitted("orders", "tea", "cake")
	})
}
