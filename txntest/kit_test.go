package txntest_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

func ctxOf(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func kgoClient(t *testing.T, c *txntest.Cluster, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	cl, err := kgo.NewClient(append(c.Opts(), opts...)...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}

func oneNode(t *testing.T, opts ...txntest.Opt) *txntest.Cluster {
	t.Helper()
	return txntest.NewCluster(t, append([]txntest.Opt{txntest.NumBrokers(1), txntest.SeedTopics(1, "t")}, opts...)...)
}

// newRaw returns a raw for node 0 of a cluster with the topic t.
func newRaw(t *testing.T, c *txntest.Cluster, id string) *raw {
	t.Helper()
	return rawOn(t, c.Opts(), 0, id, "t")
}

func committed(t *testing.T, c *txntest.Cluster) []string {
	t.Helper()
	rs, err := c.ReadCommitted(ctxOf(t), "t")
	require.NoError(t, err)
	return valuesOf(rs)
}

func valuesOf(rs []*kgo.Record) []string {
	vs := make([]string, len(rs))
	for i, r := range rs {
		vs[i] = string(r.Value)
	}
	return vs
}

func createTopic(t *testing.T, opts []kgo.Opt, topic string) {
	t.Helper()
	cl, err := kgo.NewClient(opts...)
	require.NoError(t, err)
	defer cl.Close()
	testkit.CreateTopic(t, cl, topic, 1, -1, nil)
}

var unique atomic.Int64

// backends are clusters that must return the same responses.
var backends = []struct {
	name    string
	version int16 // of EndTxn
	raw     func(*testing.T) *raw
}{
	{"embedded", 5, func(t *testing.T) *raw {
		t.Helper()
		return newRaw(t, txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t")), "id")
	}},
	{"embedded, transaction.version 0", 4, func(t *testing.T) *raw {
		t.Helper()
		return newRaw(t, txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.TransactionVersion(0)), "id")
	}},
	{"Kafka 4.4.0", 5, func(t *testing.T) *raw { t.Helper(); return onKafka(t, kafkatest.Latest()) }},
	{"Kafka 4.4.0, transaction.version 0", 4, func(t *testing.T) *raw { t.Helper(); return onKafka(t, kafkatest.TV0()) }},
}

func onKafka(t *testing.T, spec kafkatest.Spec) *raw {
	t.Helper()
	kafkatest.Needs(t, kafkatest.ModeledByTxntest)
	k := kafkatest.Shared(t, spec)
	name := fmt.Sprintf("txntest-%d-%d", time.Now().UnixNano(), unique.Add(1))
	createTopic(t, k.Opts(), name)
	cl, err := kgo.NewClient(k.Opts()...)
	require.NoError(t, err)
	defer cl.Close()
	// Once the leader accepts a record, it knows the topic.
	require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: name}).FirstErr())
	return rawOn(t, k.Opts(), 1, name, name)
}
