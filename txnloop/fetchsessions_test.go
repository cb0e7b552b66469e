package txnloop_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/txntest"
)

func TestFetchSessionsAreDisabledOnlyBeforeKafka3(t *testing.T) {
	t.Parallel()
	kafka3With := func(key kmsg.Key, version int16) *kversion.Versions {
		versions := kversion.V3_0_0()
		versions.SetMaxKeyVersion(int16(key), version)
		return versions
	}
	for name, c := range map[string]struct {
		versions    *kversion.Versions
		areDisabled bool
	}{
		"Kafka 2.8":                    {kversion.V2_8_0(), true},
		"Kafka 3.0":                    {kversion.V3_0_0(), false},
		"with an older ListOffsets":    {kafka3With(kmsg.ListOffsets, 6), false},
		"without DescribeTransactions": {kafka3With(kmsg.DescribeTransactions, -1), false},
	} {
		t.Run(name, func(t *testing.T) {
			broker := setup{name: "embedded", cluster: []txntest.Opt{txntest.KfakeOpts(kfake.MaxVersions(c.versions))}}
			on(t, []setup{broker}, 2, func(k *kit) {
				var client atomic.Pointer[kgo.Client]
				keepClient := kgo.OnPartitionsAssigned(func(_ context.Context, cl *kgo.Client, _ map[string][]int32) { client.Store(cl) })
				k.produce(10)
				p := k.process().run(k.consumerGroup(keepClient), k.mirror)
				k.eventually("the input is committed", func() bool { return p.Stats().Records == 10 && client.Load() != nil })
				require.Equal(k, c.areDisabled, client.Load().OptValue(kgo.DisableFetchSessions))
			})
		})
	}
}
