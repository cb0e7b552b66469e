package doctest_test

import (
	"hash/crc32"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txntest"
)

func TestOnlyTheAdvisedHasherKeepsKeysOnTheirPartitionsInEachWriter(t *testing.T) {
	if strconv.IntSize != 64 {
		t.Skip("kgo.SaramaHasher treats the hash as signed in a 32-bit program: run with GOARCH=amd64")
	}
	for name, c := range map[string]struct {
		old       map[string]int32
		hasher    kgo.PartitionerHasher
		isAdvised bool
	}{
		"FNV-1a":                     {gokaPartitions, kgo.SaramaCompatHasher(fnv32a), true},
		"FNV-1a, SaramaHasher":       {gokaPartitions, kgo.SaramaHasher(fnv32a), false},
		"FNV-1a, KafkaHasher":        {gokaPartitions, kgo.KafkaHasher(fnv32a), false},
		"CRC-32":                     {librdkafkaPartitions, kgo.SaramaHasher(crc32.ChecksumIEEE), true},
		"CRC-32, SaramaCompatHasher": {librdkafkaPartitions, kgo.SaramaCompatHasher(crc32.ChecksumIEEE), false},
		"CRC-32, murmur2":            {librdkafkaPartitions, nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				partitioner := kgo.RecordPartitioner(kgo.StickyKeyPartitioner(c.hasher))
				session := e.initialized("writer")
				out, err := producer.New(session, partitioner)
				require.NoError(t, err)
				pub, err := publisher.New(e.nc, "publisher", publisher.ProducerOpts(partitioner))
				require.NoError(t, err)
				defer pub.Close(t.Context())
				require.NoError(t, pub.Initialize(t.Context()))
				client, err := kgo.NewClient(append(e.cluster.Opts(), partitioner)...)
				require.NoError(t, err)
				defer client.Close()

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

				records, err := e.cluster.ReadCommitted(t.Context(), "balances")
				require.NoError(t, err)
				require.Len(t, records, 3*len(c.old))
				movers := make(map[string]bool)
				for _, r := range records {
					if r.Partition != c.old[string(r.Key)] {
						movers[string(r.Value)] = true
					}
				}
				if c.isAdvised {
					require.Empty(t, movers)
				} else {
					require.Len(t, movers, 3)
				}
			}, txntest.SeedTopics(6, "balances"))
		})
	}
}

// beginInOldProcess returns a kgo client whose open transaction has written "old".
func (e *env) beginInOldProcess(id string) *kgo.Client {
	old, err := kgo.NewClient(append(e.cluster.Opts(), kgo.TransactionalID(id))...)
	require.NoError(e.t, err)
	e.t.Cleanup(old.Close)
	require.NoError(e.t, old.BeginTransaction())
	require.NoError(e.t, old.ProduceSync(e.t.Context(), &kgo.Record{Topic: "orders", Value: []byte("old")}).FirstErr())
	return old
}

func TestASessionFencesAnOldProcessOnlyWithItsTransactionalID(t *testing.T) {
	for id, want := range map[string][]string{"orders-0": {"new"}, "another": {"old", "new"}} {
		withCluster(t, func(t *testing.T, e *env) {
			old := e.beginInOldProcess("orders-0")
			session := e.initialized(id)
			e.begin(session, "new")
			require.NoError(t, session.Commit(t.Context()))
			err := old.EndTransaction(t.Context(), kgo.TryCommit)
			require.Equal(t, id == "orders-0", err != nil, "%v", err)
			e.requireCommitted("orders", want...)
		})
	}
}

func TestAPublisherFencesAnOldProcessUnlessItsPrefixIsNew(t *testing.T) {
	for prefix, want := range map[string][]string{"checkout": {"new"}, "checkout-v2": {"old", "new"}} {
		withCluster(t, func(t *testing.T, e *env) {
			old := e.beginInOldProcess("checkout-0")
			pub, err := publisher.New(e.nc, prefix)
			require.NoError(t, err)
			defer pub.Close(t.Context())
			require.NoError(t, pub.Initialize(t.Context()))
			require.NoError(t, pub.Publish(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("new")}))
			err = old.EndTransaction(t.Context(), kgo.TryCommit)
			require.Equal(t, prefix == "checkout", err != nil, "%v", err)
			e.requireCommitted("orders", want...)
		})
	}
}
