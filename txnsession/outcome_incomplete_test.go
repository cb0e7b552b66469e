package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// hideFunc keeps sessions from describing the producers of one partition, until restore is called.
type hideFunc func(partition int32) (restore func())

// eachWayToHide runs a test with a partition that has no leader, and with one whose leader responds with an error.
func eachWayToHide(t *testing.T, test func(*kit, hideFunc)) {
	t.Helper()
	t.Run("offline", func(t *testing.T) {
		onTV2(t, func(_ *testing.T, k *kit) {
			test(k, func(partition int32) func() {
				restore, err := k.cluster.TakeOffline(k.Topic, partition)
				require.NoError(k, err)
				return restore
			})
		})
	})
	t.Run("error code", func(t *testing.T) {
		onTV2(t, func(_ *testing.T, k *kit) { test(k, k.failDescribeProducers) })
	})
}

func (k *kit) failDescribeProducers(partition int32) (restore func()) {
	return k.Net.Inject(faultnet.Fault{
		Key: int16(kmsg.DescribeProducers), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, resp kmsg.Response) {
			for _, rt := range resp.(*kmsg.DescribeProducersResponse).Topics {
				for i := range rt.Partitions {
					if p := &rt.Partitions[i]; p.Partition == partition {
						p.ErrorCode, p.ActiveProducers = kerr.NotLeaderForPartition.Code, nil
					}
				}
			}
		},
	}).Remove
}

func bareOf(s *txnsession.Session) txnsession.PreparedTxn {
	return txnsession.PreparedTxn{TransactionalID: s.TransactionalID(), ProducerID: s.ProducerID(), ProducerEpoch: s.ProducerEpoch()}
}

func (k *kit) requireVerdict(want txnsession.Verdict, p txnsession.PreparedTxn) (evidence string) {
	k.Helper()
	verdict, found := k.outcome(k.resume(p))
	require.Equal(k, want, verdict, found.Text)
	return found.Text
}

// Only the hidden partition shows that the aborted transaction was not the first of its epoch.
func TestLaterTimeoutIsNotReportedWhileTheFirstPartitionIsHidden(t *testing.T) {
	eachWayToHide(t, func(k *kit, hide hideFunc) {
		w := k.olderClient("id")
		committed := w.open(0)
		w.end(true)
		w.open(1)
		req := kmsg.NewPtrInitProducerIDRequest() // aborts as a timeout does, without the wait
		req.TransactionalID, req.TransactionTimeoutMillis = &committed.TransactionalID, 1000
		_, err := k.kgo(kgo.RequestRetries(0)).Request(k.Ctx(), req)
		require.NoError(k, err)
		k.AwaitMarkers()

		defer hide(0)()
		require.Contains(k, k.requireVerdict(txnsession.Unknown, committed), `partition 0 of topic "`+k.Topic)
		require.False(k, txnsession.IsNotCommitted(k.resume(committed).Commit(k.Ctx())))
	})
}

// An older committer ends a transaction without a bump. The marker of the abort before it must not count as its own.
func TestLaterCommitIsNotReportedWhileItsPartitionIsHidden(t *testing.T) {
	eachWayToHide(t, func(k *kit, hide hideFunc) {
		s, _ := k.open("id", "lost")
		aborted := bareOf(s)
		require.NoError(k, s.Abort(k.Ctx()))
		k.AwaitMarkers()
		require.NoError(k, s.Begin(k.Ctx()))
		require.NoError(k, k.writer(s).write(1, "later"))
		req := &kmsg.EndTxnRequest{TransactionalID: s.TransactionalID(), ProducerID: s.ProducerID(), ProducerEpoch: s.ProducerEpoch(), Commit: true}
		ended, err := req.RequestWith(k.Ctx(), k.olderClient("committer"))
		require.NoError(k, err)
		require.Zero(k, ended.ErrorCode)
		k.AwaitMarkers()

		defer hide(1)()
		k.requireVerdict(txnsession.Unknown, aborted)
	})
}

func TestAbortIsProvenOnceTheHiddenPartitionIsBack(t *testing.T) {
	eachWayToHide(t, func(k *kit, hide hideFunc) {
		s, _ := k.open("id", "lost")
		aborted := bareOf(s)
		require.NoError(k, s.Abort(k.Ctx()))

		restore := hide(3)
		err := k.resume(aborted).Commit(k.Ctx())
		require.True(k, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.NotErrorIs(k, err, txnsession.ErrOutcomeLost)
		restore()
		err = k.resume(aborted).Commit(k.Ctx())
		require.True(k, txnsession.IsNotCommitted(err), "%v", err)
	})
}

func TestCommitAndEmptyEpochAreProvenBesideAHiddenPartition(t *testing.T) {
	eachWayToHide(t, func(k *kit, hide hideFunc) {
		s, _ := k.open("id", "first")
		committed := bareOf(s)
		time.Sleep(time.Millisecond) // the bubble's clock
		require.NoError(k, s.Commit(k.Ctx()))
		k.AwaitMarkers()

		defer hide(3)()
		began := time.Now()
		k.requireVerdict(txnsession.Committed, committed)
		require.Less(k, time.Since(began), 100*time.Millisecond, "the bubble's clock shows no backoff")
		empty := bareOf(s)
		k.requireVerdict(txnsession.Nothing, empty)
		empty.TransactionVersion = 2
		k.requireVerdict(txnsession.Nothing, empty)
	})
}
