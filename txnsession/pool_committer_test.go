package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// handOff prepares a transaction with a record, and releases its session.
func (k *kit) handOff(p *txnsession.Pool) txnsession.PreparedTxn {
	k.Helper()
	s := k.acquireOpen(p, "handed off")
	prepared, err := s.Prepare(k.Ctx())
	require.NoError(k, err)
	p.Release(s)
	return prepared
}

func TestRequestsOfAHandOffDoNotGrowWithTheBrokers(t *testing.T) {
	t.Parallel()
	requests := make(map[int]int)
	for _, brokers := range []int{3, 12} {
		onTV2(t, func(t *testing.T, k *kit) {
			p := k.pool(1)
			committer, err := txnsession.NewCommitter(k.client())
			require.NoError(t, err)
			for range 3 { // the first ones open the connections
				before := k.cluster.Requests(txntest.AnyKey)
				prepared := k.handOff(p)
				bubble.Pass(time.Second)
				require.NoError(t, committer.Commit(k.Ctx(), []txnsession.PreparedTxn{prepared}).FirstErr())
				p.Release(k.acquire(p))
				requests[brokers] = k.cluster.Requests(txntest.AnyKey) - before
			}
		}, txntest.NumBrokers(brokers))
	}
	require.LessOrEqual(t, requests[12], 40)
	require.LessOrEqual(t, requests[12], requests[3]+2) // the jitter of the backoff can add a query or two
}

func TestPoolThatWaitsForACommitterNoticesATakeover(t *testing.T) {
	t.Parallel()
	embedded(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		k.handOff(p)
		bubble.Pass(2 * time.Second)
		next := k.takeOver("p-0")
		_, err := p.Acquire(k.Within(4 * time.Second))
		require.True(t, txnsession.IsFenced(err), "%v", err)
		k.commitNext(next, "successor's")
	})
}

// A coordinator that was frozen and replaced keeps describing the transaction as open.
func TestStaleCoordinatorDelaysAHandedOffIDForSecondsOnly(t *testing.T) {
	t.Parallel()
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		prepared := k.handOff(p)
		open := k.describe(prepared.TransactionalID)
		committer, err := txnsession.NewCommitter(k.client())
		require.NoError(t, err)
		require.NoError(t, committer.Commit(k.Ctx(), []txnsession.PreparedTxn{prepared}).FirstErr())
		lookups := k.cluster.Requests(int16(kmsg.FindCoordinator))
		stale := k.rewrite(kmsg.DescribeTransactions, faultnet.Forever, func(_ kmsg.Request, resp kmsg.Response) {
			if isConfirmed := k.cluster.Requests(int16(kmsg.FindCoordinator)) > lookups; !isConfirmed {
				resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0] = open
			}
		})
		defer stale.Remove()
		began := time.Now()
		k.acquire(p)
		require.InDelta(t, 3.6, time.Since(began).Seconds(), 0.7)
	}, txntest.NumBrokers(3))
}

// The transaction has no record, and so no marker to find, and the timeout has no tag. Only the start time that the
// pool has seen shows that the abort is no successor's.
func TestPoolContinuesIfAHandedOffTransactionTimesOutAtASkippedEpoch(t *testing.T) {
	onKafka400(t, func(t *testing.T, k *kit) {
		p := k.pool(1, timesOut, txnsession.ForLoop())
		s := k.acquire(p)
		k.beginWithOffsets(s)
		_, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		p.Release(s)
		bubble.Pass(100 * time.Millisecond)
		k.timeOutSkipping(s)
		require.Greater(t, k.acquire(p).ProducerEpoch(), s.ProducerEpoch()+1)
	})
}
