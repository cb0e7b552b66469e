package txntest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txntest"
)

func compactedTopicOn(t *testing.T, c *txntest.Cluster) compactedTopic {
	t.Helper()
	plain := kgoClient(t, c, kgo.DefaultProduceTopic("log"))
	return compactedTopic{t, c, plain, kadm.NewClient(plain)}
}

// requireOnlyTheProxyCleans needs an empty topic. kfake's cleaner would let the open transaction supersede a=2.
func (l compactedTopic) requireOnlyTheProxyCleans() {
	l.Helper()
	l.write(l.plain, "a=1")
	l.write(l.plain, "a=2")
	l.begin(l.writer("id"), "a=open")
	l.write(l.plain, "last=1")
	bubble.Pass(2 * time.Second)
	require.Equal(l, "a=2 a=open last=1", l.uncommitted())
}

func (l compactedTopic) brokerConfig(name string) string {
	l.Helper()
	described, err := l.admin.DescribeBrokerConfigs(l.Context())
	require.NoError(l, err)
	for _, config := range described[0].Configs {
		if config.Key == name {
			return config.MaybeValue()
		}
	}
	return ""
}

func TestKfakeCleanerStaysOffWithOldVersions(t *testing.T) {
	t.Parallel()
	configs := map[string]string{"log.cleaner.backoff.ms": "1000", "log.retention.ms": "123456789"}
	for _, versions := range []*kversion.Versions{kversion.V2_2_0(), kversion.V2_3_0()} { // 2.3 added IncrementalAlterConfigs
		oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
			l := compactedTopicOn(t, c)
			l.create()
			l.requireOnlyTheProxyCleans()
			for name, value := range configs {
				require.Equal(t, value, l.brokerConfig(name))
			}
		}, txntest.KfakeOpts(kfake.MaxVersions(versions), kfake.BrokerConfigs(configs)))
	}
}

func TestKfakeCleanerStaysOffAfterARestart(t *testing.T) {
	t.Parallel()
	dataDir := txntest.KfakeOpts(kfake.DataDir(t.TempDir()))
	synctest.Test(t, func(t *testing.T) {
		compactedTopicOn(t, oneNode(t, txntest.InMemory(), dataDir)).create()
	})
	synctest.Test(t, func(t *testing.T) {
		l := compactedTopicOn(t, oneNode(t, txntest.InMemory(), dataDir))
		_, err := l.admin.AlterBrokerConfigs(l.Context(), []kadm.AlterConfig{{Name: "log.cleaner.backoff.ms", Value: kmsg.StringPtr("1000")}})
		require.NoError(l, err)
		l.requireOnlyTheProxyCleans()
	})
}
