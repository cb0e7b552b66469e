package topic_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/bench/internal/topic"
)

func newTopic(t *testing.T, opts ...kgo.Opt) (*topic.Topic, *kgo.Client) {
	return newTopicOn(t, newCluster(t), opts...)
}

func newCluster(t *testing.T) *kfake.Cluster {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1))
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	return cluster
}

func newTopicOn(t *testing.T, cluster *kfake.Cluster, opts ...kgo.Opt) (*topic.Topic, *kgo.Client) {
	tp, err := topic.Create(t.Context(), cluster.ListenAddrs(), 3)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, tp.Delete(t.Context())) }) // the context is canceled by then
	cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.DefaultProduceTopic(tp.Name))...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return tp, cl
}

func writeTwo(t *testing.T, cl *kgo.Client) {
	require.NoError(t, cl.ProduceSync(t.Context(), kgo.StringRecord("one"), kgo.StringRecord("two")).FirstErr())
}

func TestCheckWantsExactlyTheCommittedRecords(t *testing.T) {
	tp, cl := newTopic(t, kgo.TransactionalID("a"))
	require.NoError(t, tp.Check(t.Context(), 0, 3))
	for _, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryCommit, kgo.TryAbort} {
		require.NoError(t, cl.BeginTransaction())
		writeTwo(t, cl)
		require.NoError(t, cl.EndTransaction(t.Context(), end))
	}
	require.NoError(t, tp.AwaitMarkers(t.Context()))
	require.NoError(t, tp.Check(t.Context(), 4, 3))
	require.EqualError(t, tp.Check(t.Context(), 3, 3), "read 4 committed records, want 3")
	require.EqualError(t, tp.Check(t.Context(), 6, 3), "read 4 committed records, want 6")
	require.ErrorContains(t, tp.Check(t.Context(), 4, 100), "has 3 bytes, want 100")
}

func TestCheckOnceWantsEachCommittedKeyOnce(t *testing.T) {
	tp, cl := newTopic(t, kgo.TransactionalID("a"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	write := func(key string, partition int32, end kgo.TransactionEndTry) {
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Key: []byte(key), Value: []byte("one"), Partition: partition}).FirstErr())
		require.NoError(t, cl.EndTransaction(t.Context(), end))
		require.NoError(t, tp.AwaitMarkers(t.Context()))
	}
	write("1", 0, kgo.TryAbort)
	write("1", 0, kgo.TryCommit)
	write("2", 0, kgo.TryCommit)
	require.NoError(t, tp.CheckOnce(t.Context(), 2, 3), "an aborted copy is no duplicate")
	require.EqualError(t, tp.CheckOnce(t.Context(), 3, 3), "read 2 committed records, want 3")

	write("1", 1, kgo.TryCommit)
	require.NoError(t, tp.Check(t.Context(), 3, 3))
	require.EqualError(t, tp.CheckOnce(t.Context(), 3, 3), `key "1" was committed twice`)
}

func TestCheckFindsAnOpenTransaction(t *testing.T) {
	cluster := newCluster(t)
	tp, cl := newTopicOn(t, cluster, kgo.TransactionalID("a"))
	require.NoError(t, cl.BeginTransaction())
	writeTwo(t, cl)
	require.ErrorContains(t, tp.Check(t.Context(), 0, 3), "open transaction")

	// A second query for the stable offsets shows that the first did not end the wait.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	queries := 0
	cluster.ControlKey(int16(kmsg.ListOffsets), func(req kmsg.Request) (kmsg.Response, error, bool) {
		if req.(*kmsg.ListOffsetsRequest).IsolationLevel == 1 {
			if queries++; queries == 2 {
				cancel()
			}
		}
		return nil, nil, false
	})
	err := tp.AwaitMarkers(ctx)
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorContains(t, err, "open transaction")
}

func TestCheckFindsRecordsOutsideOfTransactions(t *testing.T) {
	tp, cl := newTopic(t)
	writeTwo(t, cl)
	require.ErrorContains(t, tp.Check(t.Context(), 2, 3), "in no transaction")
}
