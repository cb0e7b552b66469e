package txntest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var readCommitted = map[string]string{"share.isolation.level": "read_committed"}

// abort writes one batch of n records in a transaction, and aborts it. The marker is there on return.
func (be *shareBackend) abort(n int) {
	t := be.t
	t.Helper()
	cl, err := kgo.NewClient(append([]kgo.Opt{kgo.TransactionalID(be.topic), kgo.ManualFlushing(), kgo.DefaultProduceTopic(be.topic)}, be.opts...)...)
	require.NoError(t, err)
	defer cl.Close()
	require.NoError(t, cl.BeginTransaction())
	var last *kgo.Record
	for range n {
		last = kgo.StringRecord("aborted")
		cl.Produce(t.Context(), last, nil)
	}
	require.NoError(t, cl.Flush(t.Context()))
	require.NoError(t, cl.EndTransaction(t.Context(), kgo.TryAbort))
	require.Eventually(t, func() bool {
		stable, err := kadm.NewClient(cl).ListCommittedOffsets(t.Context(), be.topic)
		return err == nil && stable[be.topic][0].Offset > last.Offset+1
	}, 20*time.Second, 5*time.Millisecond, "the marker is written")
}

// The steps are those of docs/reference/kafka-bugs.md.
func TestShareStallsBehindAWindowOfAbortedRecords(t *testing.T) {
	t.Parallel()
	onShareBackends(t, readCommitted, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.abort(1999)
		require.Equal(t, []got{{0, 1999, 1999, 1}}, a.await(), "the marker still fits into the window")
		require.Zero(t, a.ack(one(1999, gap)))

		be.abort(2000)
		be.produce("behind")
		for range 5 { // enough to acquire a window
			require.Empty(t, a.fetch())
		}
		a.fetchesNothing()
		require.Zero(t, a.ack(one(1999, release)), "below the start offset")
		require.NotZero(t, a.ack(one(2000, gap)), "the start offset stays")
		require.Equal(t, kerr.InvalidRequest.Code, a.ack(one(4000, gap)), "nobody has acquired the marker")
	})
}

// The steps are those of docs/reference/kafka-bugs.md.
func TestShareFetchFailsIfTheStartOffsetCutsAnAbortedBatch(t *testing.T) {
	t.Parallel()
	onShareBackends(t, readCommitted, func(t *testing.T, be *shareBackend) {
		be.abort(100)
		a := &sharer{t: t, opts: be.opts, node: be.node, group: be.group, topic: be.topic, member: "a", parts: []int32{0}}
		a.connect()
		require.Eventually(t, func() bool {
			moved, err := kadm.NewClient(a.cl).AlterShareGroupOffsets(a.ctx(), be.group, kadm.Offsets{be.topic: {0: {Topic: be.topic, At: 40}}})
			return err == nil && moved.Error() == nil
		}, 30*time.Second, 20*time.Millisecond)
		topics, err := kadm.NewClient(a.cl).ListTopics(a.ctx(), be.topic)
		require.NoError(t, err)
		a.id = topics[be.topic].ID

		fails := func(maxRecords int32) {
			resp := a.tryFetch(a.next, func(req *kmsg.ShareFetchRequest) {
				req.MaxRecords, req.ShareAcquireMode, req.MaxWaitMillis = maxRecords, 1, 10_000
			})
			a.next++
			p := resp.Topics[0].Partitions[0]
			require.Equal(t, kerr.UnknownServerError.Code, p.ErrorCode)
		}
		fails(10)
		require.Zero(t, a.ack(one(39, release)), "below the start offset")
		require.NotZero(t, a.ack(ack{40, 99, []int8{gap}}), "only ten are locked")
		fails(50)
		require.Zero(t, a.ack(ack{40, 99, []int8{gap}}), "the failed fetches have locked them")
		require.Equal(t, []got{{0, 100, 100, 1}}, a.await())
	})
}
