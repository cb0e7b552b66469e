package kafkatest

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestSharedNodeMayBeSilentForAMinute(t *testing.T) {
	t.Parallel()
	c := Shared(t, Latest())
	require.Equal(t, "60000", sessionTimeout(t, c))
}

// A test that kills a node waits for the end of its session.
func TestOwnNodeHasAShortSession(t *testing.T) {
	t.Parallel()
	c := Own(t, Latest())
	want := "3000"
	if c.spec.usesZooKeeper() {
		want = "6000"
	}
	require.Equal(t, want, sessionTimeout(t, c))
}

// sessionTimeout returns how many milliseconds the first node may be silent.
func sessionTimeout(t *testing.T, c *Cluster) string {
	t.Helper()
	key := "broker.session.timeout.ms"
	if c.spec.usesZooKeeper() {
		key = "zookeeper.session.timeout.ms"
	}
	client, err := kgo.NewClient(c.Opts()...)
	require.NoError(t, err)
	defer client.Close()
	nodes, err := kadm.NewClient(client).DescribeBrokerConfigs(t.Context(), 1)
	require.NoError(t, err)
	require.Len(t, nodes, 1)
	require.NoError(t, nodes[0].Err)
	values := map[string]string{}
	for _, config := range nodes[0].Configs {
		values[config.Key] = config.MaybeValue()
	}
	return values[key]
}
