package shareconsumer_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

// tableCluster is the cluster of one or more cells of the fault table. Each cell has a
// topic, a group, a network and clients of its own.
type tableCluster struct {
	*testkit.Kit

	emb *txntest.Cluster // nil on a real Kafka
	raw *kgo.Client      // makes topics and produces

	mu     sync.Mutex
	free   []kmsg.MetadataResponseTopic // of no cell yet
	claims map[string]claim             // by topic
}

// claim is what the transactions of a cell have committed, by the sessions' word.
type claim struct {
	cell   string
	values []string
}

// outTopic is where the transactions of all cells write.
const outTopic = "out"

// embeddedCluster starts an embedded cluster. On one without transactional
// acknowledgements the cells of the plain requests run.
func embeddedCluster(t *testing.T, opts ...txntest.Opt) *tableCluster {
	t.Helper()
	quick := kfake.BrokerConfigs(map[string]string{"group.share.heartbeat.interval.ms": "200"})
	c := txntest.NewCluster(t, append([]txntest.Opt{txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, outTopic), txntest.KfakeOpts(quick)}, opts...)...)
	return newTableCluster(&testkit.Kit{T: t, Backend: backends[0], Seeds: c.ListenAddrs(), Dial: testkit.DialerOf(t, c.Opts())}, c)
}

func newTableCluster(k *testkit.Kit, emb *txntest.Cluster) *tableCluster {
	raw := k.Kgo(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(-1))
	return &tableCluster{Kit: k, emb: emb, raw: raw, claims: make(map[string]claim)}
}

// topics creates the topics for n cells up front, because creating one while other cells run
// may bump their member epochs.
func (b *tableCluster) topics(t *testing.T, n int) {
	t.Helper()
	ctx := tableContext(t)
	create := kmsg.NewPtrCreateTopicsRequest()
	create.TimeoutMillis = 20_000
	meta := kmsg.NewPtrMetadataRequest()
	prefix := kafkatest.UniqueID(t)
	for i := range n {
		rt := kmsg.NewCreateTopicsRequestTopic()
		rt.Topic, rt.NumPartitions, rt.ReplicationFactor = fmt.Sprintf("%s-%d", prefix, i), 1, 1
		create.Topics = append(create.Topics, rt)
		mt := kmsg.NewMetadataRequestTopic()
		mt.Topic = &rt.Topic
		meta.Topics = append(meta.Topics, mt)
	}
	resp, err := create.RequestWith(ctx, b.raw)
	require.NoError(t, err)
	for _, rt := range resp.Topics {
		require.NoError(t, kerr.ErrorForCode(rt.ErrorCode))
	}
	require.Eventually(t, func() bool {
		resp, err := meta.RequestWith(ctx, b.raw)
		b.free = resp.Topics
		return err == nil && !slices.ContainsFunc(resp.Topics, func(rt kmsg.MetadataResponseTopic) bool {
			return rt.ErrorCode != 0 || len(rt.Partitions) != 1 || rt.Partitions[0].Leader < 0
		})
	}, 20*time.Second, 10*time.Millisecond, "the new topics have leaders")
}

// topic takes one of the topics.
func (b *tableCluster) topic() (name string, id [16]byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	rt := b.free[0]
	b.free = b.free[1:]
	return *rt.Topic, rt.TopicID
}

func (b *tableCluster) claim(topic string, c claim) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.claims[topic] = c
}

// validate compares the reported commits with what a read_committed consumer sees: each input
// of a cell once, and nothing else.
func (b *tableCluster) validate(t *testing.T) {
	t.Helper()
	if len(b.claims) == 0 {
		return
	}
	rs, err := b.emb.ReadCommitted(tableContext(t), outTopic)
	require.NoError(t, err)
	seen := make(map[string][]string)
	for _, r := range rs {
		seen[string(r.Key)] = append(seen[string(r.Key)], string(r.Value))
	}
	for topic, c := range b.claims {
		slices.SortFunc(seen[topic], cmp.Compare)
		slices.SortFunc(c.values, cmp.Compare)
		require.Equal(t, c.values, seen[topic], "the committed output of %s", c.cell)
	}
}

// tableContext bounds what a cell waits for when nothing is meant to end it.
func tableContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	t.Cleanup(cancel)
	return ctx
}

func kafkaCluster(t *testing.T) *tableCluster {
	t.Helper()
	kafkatest.Needs(t, kafkatest.ShareGroups)
	return newTableCluster(&testkit.Kit{T: t, Backend: backends[1], Seeds: kafkatest.Shared(t, *backends[1].Kafka).Seeds()}, nil)
}
