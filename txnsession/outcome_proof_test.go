package txnsession_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// eachTV2 runs a test on every kind of cluster with TV2.
func eachTV2(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	each(t, func(t *testing.T, k *kit) {
		if !k.old {
			test(t, k)
		}
	})
}

// olderClient is a writer from before TV2.
type olderClient struct {
	*kgo.Client

	k  *kit
	id string
}

func (k *kit) olderClient(id string, opts ...kgo.Opt) olderClient {
	opts = append(opts, kgo.TransactionalID(k.id(id)), kgo.MaxVersions(kversion.V3_9_0()), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	return olderClient{k.kgo(opts...), k, id}
}

// open begins a transaction, and returns its bare identity.
func (c olderClient) open(partition int32) txnsession.PreparedTxn {
	c.k.Helper()
	require.NoError(c.k, c.BeginTransaction())
	require.NoError(c.k, c.ProduceSync(c.k.Ctx(), &kgo.Record{Topic: c.k.Topic, Partition: partition}).FirstErr())
	st := c.k.describe(c.id)
	return txnsession.PreparedTxn{TransactionalID: st.TransactionalID, ProducerID: st.ProducerID, ProducerEpoch: st.ProducerEpoch, TransactionVersion: -1}
}

func (c olderClient) end(commit bool) {
	c.k.Helper()
	start := c.k.describe(c.id).StartTimestamp
	require.NoError(c.k, c.EndTransaction(c.k.Ctx(), kgo.TransactionEndTry(commit)))
	c.k.AwaitMarkers()
	c.k.awaitMillisAfter(start) // the next one gets another start time
}

// requireUnknown asserts that no call reports an outcome for p or tries to end it.
func (k *kit) requireUnknown(p txnsession.PreparedTxn) {
	k.Helper()
	verdict, evidence := k.outcome(k.resume(p))
	require.Equal(k, txnsession.Unknown, verdict, evidence.Text)
	require.Contains(k, evidence.Text, "later transaction")
	for _, err := range []error{k.resume(p).Commit(k.Ctx()), k.resume(p).Abort(k.Ctx())} {
		require.True(k, txnsession.IsOutcomeUnknown(err) && !txnsession.IsNotCommitted(err) && txnsession.NeverSent(err), "%v", err)
	}
	committer, err := txnsession.NewCommitter(k.nc)
	require.NoError(k, err)
	require.Equal(k, txnsession.OutcomeUnknown, committer.Commit(k.Ctx(), []txnsession.PreparedTxn{p})[0].Status)
}

func TestLaterOutcomeOfAnOlderClientIsNotReported(t *testing.T) {
	t.Parallel()
	eachTV2(t, func(t *testing.T, k *kit) {
		for id, c := range map[string]struct {
			commit, restart bool
			next            int32 // the partition of the later transaction
		}{
			"a": {true, true, 0}, "b": {false, true, 0}, "c": {true, true, 1}, "d": {true, false, 0}, "e": {false, false, 1},
		} {
			w := k.olderClient(id)
			bare := w.open(0)
			observed := bare
			observed.TransactionVersion, observed.StartMillis = 2, k.describe(id).StartTimestamp
			w.end(c.commit)
			verdict, _ := k.outcome(k.resume(observed))
			require.Equal(t, c.commit, verdict == txnsession.Committed, id)
			ofBare, evidence := k.outcome(k.resume(bare))
			require.Equal(t, verdict, ofBare, "%s is its epoch's only transaction: %s", id, evidence.Text)
			if c.restart {
				w = k.olderClient(id)
			}
			w.open(c.next)
			if !c.restart {
				k.requireUnknown(observed)
			}
			w.end(!c.commit)
			k.requireUnknown(bare)
			k.requireUnknown(observed)
		}
	})
}

func TestLaterTimeoutOfAnOlderClientIsNotReported(t *testing.T) {
	t.Parallel()
	eachTV2(t, func(t *testing.T, k *kit) {
		for id, next := range map[string]int32{"same partition": 0, "another": 1} {
			w := k.olderClient(id)
			committed := w.open(0)
			w.end(true)
			w.open(next)
			req := kmsg.NewPtrInitProducerIDRequest() // aborts as a timeout does, without the wait
			req.TransactionalID, req.TransactionTimeoutMillis = &committed.TransactionalID, 1000
			resp, err := k.kgo(kgo.RequestRetries(0)).Request(k.Ctx(), req)
			require.NoError(t, err)
			require.Equal(t, kerr.ConcurrentTransactions.Code, resp.(*kmsg.InitProducerIDResponse).ErrorCode)
			k.AwaitMarkers()
			k.requireUnknown(committed)
		}
	})
}

// Java aborts without records if it has added a partition and then drops the batch. That marker resets
// the sequence number, as one that bumps the epoch does.
func TestLaterAbortWithoutRecordsIsNotReported(t *testing.T) {
	t.Parallel()
	eachTV2(t, func(t *testing.T, k *kit) {
		w := k.olderClient("id")
		committed := w.open(0)
		w.end(true)

		w = k.olderClient("id")
		id, epoch, err := w.ProducerID(k.Ctx())
		require.NoError(t, err)
		added, err := (&kmsg.AddPartitionsToTxnRequest{
			TransactionalID: committed.TransactionalID, ProducerID: id, ProducerEpoch: epoch,
			Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: k.Topic, Partitions: []int32{0}}},
		}).RequestWith(k.Ctx(), w)
		require.NoError(t, err)
		require.Zero(t, added.Topics[0].Partitions[0].ErrorCode)
		ended, err := (&kmsg.EndTxnRequest{TransactionalID: committed.TransactionalID, ProducerID: id, ProducerEpoch: epoch}).RequestWith(k.Ctx(), w)
		require.NoError(t, err)
		require.Zero(t, ended.ErrorCode)
		k.AwaitMarkers()
		k.requireUnknown(committed)
	})
}

func TestBareIdentityKeepsItsProvableOutcome(t *testing.T) {
	t.Parallel()
	eachTV2(t, func(t *testing.T, k *kit) {
		old := k.olderClient("old").open(0)
		s, _ := k.open("new", "first")
		require.NoError(t, s.Commit(k.Ctx()))
		empty := bareOf(s)
		require.NoError(t, k.resume(empty).Commit(k.Ctx()), "nothing was written")
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, k.writer(s).write(1, "second"))
		aborted, _ := k.open("aborted", "lost")
		for range 3 {
			require.NoError(t, k.resume(old).Commit(k.Ctx()))
			require.NoError(t, k.resume(bareOf(s)).Commit(k.Ctx()))
			require.NoError(t, k.resume(bareOf(aborted)).Abort(k.Ctx()))
			err := k.resume(bareOf(aborted)).Commit(k.Ctx())
			require.True(t, txnsession.IsNotCommitted(err), "%v", err)
		}
		if k.cluster == nil { // txntest has no __consumer_offsets
			offsets := k.begun("offsets")
			require.NoError(t, k.sendOffsets(k.Ctx(), offsets))
			for range 2 {
				require.NoError(t, k.resume(bareOf(offsets)).Commit(k.Ctx()))
			}
		}
	})
}

func TestBareIdentityWhileMarkersAreUnwritten(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		bare := k.olderClient("id").open(0)
		defer k.cluster.StallMarkers()()
		require.NoError(t, k.resume(bare).Commit(k.Ctx()))
		verdict, evidence := k.outcome(k.resume(bare))
		require.Equal(t, txnsession.Committed, verdict, evidence.Text)

		bare.ProducerEpoch++ // the next transaction of a TV2 writer, which has written nothing
		verdict, evidence = k.outcome(k.resume(bare))
		require.NotEqual(t, txnsession.Unknown, verdict, evidence.Text)
	})
}

func TestBareIdentityWithoutRead(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		bare := k.olderClient("id").open(0)
		denied := k.inject(kmsg.DescribeProducers, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
		lost := k.inject(kmsg.EndTxn, faultnet.CutAfter, 1, 0)
		require.NoError(t, k.resume(bare).Commit(k.Ctx()), "the session has seen the transaction open")
		require.Equal(t, []int{1, 0}, []int{lost.Hits(), denied.Hits()})
		k.requireUnknown(bare)

		bare.TransactionVersion = 2
		k.Net.Reset()
		require.NoError(t, k.resume(bare).Commit(k.Ctx()))
		require.Zero(t, k.Requests(kmsg.DescribeTransactions))
	})
}
