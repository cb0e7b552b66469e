package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// closedWithRequestInFlight returns a session of p whose Close could not abort. The only request of its
// transaction has not reached the broker yet.
func (k *kit) closedWithRequestInFlight(p *txnsession.Pool) (_ *txnsession.Session, late *faultnet.Injection) {
	k.Helper()
	s := k.acquire(p)
	require.NoError(k, s.Begin(k.Ctx()))
	late = k.inject(kmsg.TxnOffsetCommit, faultnet.CutLate, 1, 0)
	lost := k.inject(kmsg.TxnOffsetCommit, faultnet.CutBefore, forever, 0)
	defer lost.Remove()
	require.Error(k, k.sendOffsets(k.until(lost, 2), s))
	lostAbort := k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0)
	defer lostAbort.Remove()
	require.Error(k, s.Close(k.until(lostAbort, 2)))
	return s, late
}

// onEachTV2 runs a test on every cluster with TV2, and on an embedded one whose aborts skip an epoch.
func onEachTV2(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	for _, b := range testkit.Backends {
		if !b.TV0 {
			t.Run(b.Name, func(t *testing.T) { onBackend(t, b, test) })
		}
	}
	t.Run("skipping", func(t *testing.T) { onKafka400(t, test) })
}

// The replacement knows nothing of the closed session's transaction, so it would take its abort for a successor's.
func TestLateRequestOfAClosedSessionOpensNothingUnderTV2(t *testing.T) {
	onEachTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s, late := k.closedWithRequestInFlight(p)
		renewal := k.inject(kmsg.InitProducerID, faultnet.DelayRequest, 1, 0)
		p.Release(s)
		require.NoError(t, renewal.WaitHits(k.Ctx(), 1))
		k.deliver(late)
		stateBeforeRenewal := k.describe(s.TransactionalID()).State
		renewal.Release()
		require.NoError(t, p.Do(k.Ctx(), k.producing("next")))
		require.Equal(t, []string{"next"}, k.committed())
		require.NotEqual(t, "Ongoing", stateBeforeRenewal)
	})
}

// The pool's abort of the closed session's transaction arrives when a successor has the next epoch.
func TestAbortForALateRequestSparesASuccessor(t *testing.T) {
	onEachTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s, _ := k.closedWithRequestInFlight(p)
		abort := k.inject(kmsg.EndTxn, faultnet.DelayRequest, 1, 0)
		p.Release(s)
		require.NoError(t, abort.WaitHits(k.Ctx(), 1))
		next := k.takeOver("p-0")
		require.Equal(t, s.ProducerEpoch()+1, next.ProducerEpoch())
		require.NoError(t, next.Begin(k.Ctx()))
		require.NoError(t, k.writer(next).write(0, "successor's"))
		abort.Release()
		_, err := p.Acquire(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		require.NoError(t, next.Commit(k.Ctx()))
		require.Equal(t, []string{"successor's"}, k.committed())
	})
}

func TestPoolContinuesIfItsAbortForALateRequestIsRejected(t *testing.T) {
	for _, rejection := range []*kerr.Error{kerr.InvalidTxnState, kerr.InvalidRequest, kerr.UnsupportedVersion, kerr.UnknownProducerID} {
		t.Run(rejection.Message, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				p := k.pool(1)
				s, _ := k.closedWithRequestInFlight(p)
				abort := k.inject(kmsg.EndTxn, faultnet.Answer, forever, rejection.Code)
				p.Release(s)
				k.acquire(p)
				require.NoError(t, abort.WaitHits(k.Ctx(), 1))
			})
		})
	}
}

func TestPoolSendsNoAbortForALateRequestAfterADowngrade(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s, _ := k.closedWithRequestInFlight(p)
		setTransactionVersion(t, k.raw, 0)
		p.Release(s)
		require.NoError(t, p.Do(k.Ctx(), k.producing("next")))
		require.Equal(t, []string{"next"}, k.committed())
	})
}

// An older client commits without bumping the epoch. After an abort, the coordinator would report the opposite outcome.
func TestPoolSendsNoAbortForATransactionThatAnOlderClientHasCommitted(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquireOpen(p, "prepared")
		prepared, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		require.NoError(t, s.Close(k.Ctx()))
		k.commitAsOlderClient(prepared)
		p.Release(s)
		k.acquire(p)
		require.Zero(t, k.Requests(kmsg.EndTxn))
		require.Equal(t, []string{"prepared"}, k.committed())
	})
}

func TestClosingPoolDoesNotWaitForTheAbortForALateRequest(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s, _ := k.closedWithRequestInFlight(p)
		abort := k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0)
		p.Release(s)
		require.NoError(t, abort.WaitHits(k.Ctx(), 1))
		began := time.Now()
		require.NoError(t, p.Close(k.Ctx()))
		require.Less(t, time.Since(began), time.Second)
	})
}

// While Kafka writes the markers of the last epoch, it reports the old producer ID with epoch 32767. txntest does not.
func TestPoolContinuesIfItsAbortChangesTheProducerID(t *testing.T) {
	for _, reportsLeft := range []int{1, 2} {
		onTV2(t, func(t *testing.T, k *kit) {
			require.NoError(t, k.cluster.SetEpoch("p-0", 32765))
			p := k.pool(1)
			s, _ := k.closedWithRequestInFlight(p)
			require.Equal(t, int16(32766), s.ProducerEpoch())
			exhausted := s.ProducerID()
			k.rewrite(kmsg.DescribeTransactions, forever, func(_ kmsg.Request, resp kmsg.Response) {
				st := &resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0]
				if st.ProducerID != exhausted && reportsLeft > 0 {
					reportsLeft--
					st.State, st.ProducerID, st.ProducerEpoch = "PrepareAbort", exhausted, 32767
				}
			})
			p.Release(s)
			require.NoError(t, p.Do(k.Ctx(), k.producing("next")))
			require.Equal(t, []string{"next"}, k.committed())
			require.Zero(t, reportsLeft)
		})
	}
}
