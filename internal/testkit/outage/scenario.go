package outage

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// Scenario is a sample's input, and the output that it must commit despite an outage.
type Scenario struct {
	Input []*kgo.Record
	// Want has the committed values of each output topic, in order.
	Want map[string][]string
}

// Env is what a sample runs on.
type Env struct {
	*txntest.Cluster
	Client *netclient.Client
}

// Run calls sample inside testing/synctest, on a cluster with the scenario's topics and input. The sample
// arranges its own outage of d. Its context is done a minute after that time.
func (s Scenario) Run(t *testing.T, d time.Duration, sample func(context.Context, *testing.T, Env) error) {
	topics := slices.Collect(maps.Keys(s.Want))
	for _, r := range s.Input {
		if !slices.Contains(topics, r.Topic) {
			topics = append(topics, r.Topic)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, topics...))
		input, err := kgo.NewClient(cluster.Opts()...)
		require.NoError(t, err)
		defer input.Close()
		require.NoError(t, input.ProduceSync(t.Context(), s.Input...).FirstErr())
		nc, err := cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()

		ctx, cancel := context.WithTimeout(t.Context(), d+time.Minute)
		defer cancel()
		require.NoError(t, sample(ctx, t, Env{cluster, nc}))
		for topic, want := range s.Want {
			require.Equal(t, want, Committed(t, cluster, topic), topic)
		}
	})
}

// RunWithBrokersDown is Run with an outage of all brokers that begins at the sample's first commit.
func (s Scenario) RunWithBrokersDown(t *testing.T, sample func(context.Context, *testing.T, Env) error) {
	s.Run(t, PastTimeouts, func(ctx context.Context, t *testing.T, e Env) error {
		Brokers(t, e.Cluster, kmsg.EndTxn, PastTimeouts)
		return sample(ctx, t, e)
	})
}

// Records returns a record for each value. All have the key "ann".
func Records(topic string, values ...string) (records []*kgo.Record) {
	for _, v := range values {
		records = append(records, &kgo.Record{Topic: topic, Key: []byte("ann"), Value: []byte(v)})
	}
	return records
}

// Committed returns the committed values of a topic.
func Committed(t *testing.T, cluster *txntest.Cluster, topic string) (values []string) {
	records, err := cluster.ReadCommitted(t.Context(), topic)
	require.NoError(t, err)
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	return values
}
