package readback_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(kafkatest.Main(m)) }

func TestReadersHonorIsolationLevels(t *testing.T) {
	t.Run("embedded", func(t *testing.T) {
		c, err := kfake.NewCluster(kfake.NumBrokers(2), kfake.SeedTopics(2, "t"))
		require.NoError(t, err)
		t.Cleanup(c.Close)
		testReaders(t, []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...)}, "t")
	})
	t.Run("kafka", func(t *testing.T) {
		c := kafkatest.Shared(t, kafkatest.Latest())
		testReaders(t, c.Opts(), kafkatest.Topic(t, c, 2))
	})
}

func testReaders(t *testing.T, opts []kgo.Opt, topic string) {
	// write begins a transaction with a record in each partition.
	write := func(value string) *kgo.Client {
		cl, err := kgo.NewClient(append(opts, kgo.TransactionalID(kafkatest.UniqueID(t)), kgo.DefaultProduceTopic(topic),
			kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
		require.NoError(t, err)
		t.Cleanup(cl.Close)
		require.NoError(t, cl.BeginTransaction())
		for p := range int32(2) {
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Partition: p, Value: []byte(value)}).FirstErr())
		}
		return cl
	}
	requireCommitted := func(want ...string) {
		t.Helper()
		got, err := readback.Committed(t.Context(), opts, topic)
		require.NoError(t, err)
		require.Equal(t, want, values(got))
	}

	requireCommitted()
	require.NoError(t, write("committed").EndTransaction(t.Context(), kgo.TryCommit))
	requireCommitted("committed", "committed")
	require.NoError(t, write("aborted").EndTransaction(t.Context(), kgo.TryAbort))
	requireCommitted("committed", "committed") // although nothing visible is before the end

	open := write("open")
	requireCommitted("committed", "committed")
	got, err := readback.All(t.Context(), opts, topic)
	require.NoError(t, err)
	require.Equal(t, []string{"committed", "aborted", "open", "committed", "aborted", "open"}, values(got))

	require.NoError(t, open.EndTransaction(t.Context(), kgo.TryCommit))
	requireCommitted("committed", "open", "committed", "open")

	_, err = readback.Committed(t.Context(), opts, "unknown")
	require.ErrorIs(t, err, kerr.UnknownTopicOrPartition)
}

func values(records []*kgo.Record) []string {
	var all []string
	for _, r := range records {
		all = append(all, string(r.Value))
	}
	return all
}
