package doctest_test

import (
	"context"
	"hash/crc32"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func newBillingLoop(nc *netclient.Client, handle txnloop.Handler) (*txnloop.Loop, error) {
	orders := txnloop.ConsumerGroup("billing", []string{"orders"}, kgo.Balancers(kgo.RangeBalancer()))
	likeLibrdkafka := kgo.RecordPartitioner(kgo.StickyKeyPartitioner(kgo.SaramaHasher(crc32.ChecksumIEEE)))
	return txnloop.New(nc, orders, handle, txnloop.ProducerOpts(likeLibrdkafka))
}

// librdkafkaPartitions follows the rule of librdkafka's default partitioner for six partitions: a key's unsigned CRC-32
// modulo their number. The checksums are zlib's. Some have the high bit set, which is where kgo's three hashers differ.
var librdkafkaPartitions = map[string]int32{
	"alice": 5, "bob": 2, "carol": 5, "dave": 2, "erin": 0, "frank": 5,
	"grace": 3, "heidi": 2, "ivan": 2, "judy": 3, "mallory": 4, "olivia": 5,
}

func TestALoopThatReplacesConfluentKafkaGoJoinsItsGroupAndMovesNoKey(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		// This member offers librdkafka's default balancers. It reads another topic, so the loop gets all orders.
		joined := make(chan struct{})
		signalJoin := sync.OnceFunc(func() { close(joined) })
		old, err := kgo.NewClient(append(e.cluster.Opts(), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("payments"),
			kgo.Balancers(kgo.RangeBalancer(), kgo.RoundRobinBalancer()),
			kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { signalJoin() }))...)
		require.NoError(t, err)
		defer old.Close()
		<-joined
		for key := range librdkafkaPartitions {
			require.NoError(t, old.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Key: []byte(key)}).FirstErr())
		}

		loop, err := newBillingLoop(e.nc, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: "balances", Key: r.Key}, nil)
			return nil
		}))
		require.NoError(t, err)
		require.NoError(t, loop.Run(e.timeout(20*time.Second)))

		records, err := e.cluster.ReadCommitted(t.Context(), "balances")
		require.NoError(t, err)
		got := make(map[string]int32)
		for _, r := range records {
			got[string(r.Key)] = r.Partition
		}
		require.Equal(t, librdkafkaPartitions, got)
	}, txntest.SeedTopics(6, "balances"))
}
