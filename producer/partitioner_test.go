package producer_test

import (
	"hash/crc32"
	"hash/fnv"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txntest"
)

func fnv32a(key []byte) uint32 {
	h := fnv.New32a()
	_, _ = h.Write(key) // never fails
	return h.Sum32()
}

// docs/migrating.md names the hasher that matches each older client.
func TestOnlyTheMatchingHasherKeepsKeysOnTheirPartitionsInEachWriter(t *testing.T) {
	if strconv.IntSize != 64 {
		t.Skip("kgo.SaramaHasher treats the hash as signed in a 32-bit program: run with GOARCH=amd64")
	}
	for name, c := range map[string]struct {
		old        map[string]int32
		hasher     kgo.PartitionerHasher
		isMatching bool
	}{
		"FNV-1a":                     {testkit.GokaPartitions, kgo.SaramaCompatHasher(fnv32a), true},
		"FNV-1a, SaramaHasher":       {testkit.GokaPartitions, kgo.SaramaHasher(fnv32a), false},
		"FNV-1a, KafkaHasher":        {testkit.GokaPartitions, kgo.KafkaHasher(fnv32a), false},
		"CRC-32":                     {testkit.LibrdkafkaPartitions, kgo.SaramaHasher(crc32.ChecksumIEEE), true},
		"CRC-32, SaramaCompatHasher": {testkit.LibrdkafkaPartitions, kgo.SaramaCompatHasher(crc32.ChecksumIEEE), false},
		"CRC-32, murmur2":            {testkit.LibrdkafkaPartitions, nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				partitioner := kgo.RecordPartitioner(kgo.StickyKeyPartitioner(c.hasher))
				session := e.Initialized("writer")
				out, err := producer.New(session, partitioner)
				require.NoError(t, err)
				pub, err := publisher.New(e.Client, "publisher", publisher.ProducerOpts(partitioner))
				require.NoError(t, err)
				defer pub.Close(t.Context())
				require.NoError(t, pub.Initialize(t.Context()))
				client := e.Kgo(partitioner)

				require.NoError(t, session.Begin(t.Context()))
				for key := range c.old {
					record := func(writer string) *kgo.Record {
						return &kgo.Record{Topic: "balances", Key: []byte(key), Value: []byte(writer)}
					}
					out.Produce(t.Context(), record("producer"), nil)
					require.NoError(t, pub.Publish(t.Context(), record("publisher")))
					require.NoError(t, client.ProduceSync(t.Context(), record("kgo")).FirstErr())
				}
				require.NoError(t, session.Commit(t.Context()))

				records, err := e.Cluster.ReadCommitted(t.Context(), "balances")
				require.NoError(t, err)
				require.Len(t, records, 3*len(c.old))
				movers := make(map[string]bool)
				for _, r := range records {
					if r.Partition != c.old[string(r.Key)] {
						movers[string(r.Value)] = true
					}
				}
				if c.isMatching {
					require.Empty(t, movers)
				} else {
					require.Len(t, movers, 3)
				}
			}, txntest.SeedTopics(6, "balances"))
		})
	}
}
