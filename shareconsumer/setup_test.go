package shareconsumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// inBubble runs a test on three embedded brokers, with a simulated clock.
func inBubble(t *testing.T, test func(*testkit.Kit)) {
	t.Helper()
	t.Parallel()
	bubble.WithKit(t, func(k *testkit.Kit, _ *txntest.Cluster) { test(k) }, txntest.NumBrokers(3))
}

// waitsFor checks that a call lasts as long as a fault, or as its context if that is shorter.
func waitsFor(k *testkit.Kit, f faultnet.Fault, call func(ctx context.Context, name string) error) {
	k.Helper()
	f.Times = faultnet.Forever
	fault := k.Net.Inject(f)
	done := make(chan error, 1)
	go func() { done <- call(k.Within(time.Hour), "patient") }()
	select {
	case err := <-done:
		require.FailNow(k, "the call has not waited", "%v", err)
	case <-time.After(30 * time.Second):
	}
	require.ErrorIs(k, call(k.Within(5*time.Second), "hasty"), context.DeadlineExceeded)
	require.Positive(k, fault.Hits())
	fault.Remove()
	require.NoError(k, <-done)
}

func TestCreateClaimLogWaitsForSlowBrokers(t *testing.T) {
	topicErr := func(node int32, code *kerr.Error) faultnet.Fault {
		return faultnet.Fault{Key: int16(kmsg.Metadata), Node: node, Action: faultnet.Rewrite, Edit: func(_ kmsg.Request, resp kmsg.Response) {
			topics := resp.(*kmsg.MetadataResponse).Topics
			for i := range topics {
				topics[i].ErrorCode, topics[i].Partitions = code.Code, nil
			}
		}}
	}
	for name, f := range map[string]faultnet.Fault{
		"no broker knows the topic": topicErr(faultnet.Any, kerr.UnknownTopicOrPartition),
		"one broker does not":       topicErr(1, kerr.UnknownTopicOrPartition),
		"the topic has no leader":   topicErr(faultnet.Any, kerr.LeaderNotAvailable),
		"the leader has no log":     {Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.UnknownTopicOrPartition.Code},
		"the creation times out":    {Key: int16(kmsg.CreateTopics), Node: faultnet.Any, Action: faultnet.AnswerAfter, Code: kerr.RequestTimedOut.Code},
		"configs get no response":   {Key: int16(kmsg.DescribeConfigs), Node: faultnet.Any, Action: faultnet.Delay},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(k *testkit.Kit) {
				nc := k.Client()
				waitsFor(k, f, func(ctx context.Context, topic string) error {
					return shareconsumer.CreateClaimLog(ctx, nc, topic, nil)
				})
				_, err := shareconsumer.BumpGeneration(k.Ctx(), k.Client(), "patient", "g")
				require.NoError(k, err, "the log has its first record")
			})
		})
	}
}

func setEarliest(ctx context.Context, k *testkit.Kit, group string) error {
	return shareconsumer.SetGroupConfig(ctx, k.Client(), group, map[string]string{"share.auto.offset.reset": "earliest"})
}

// A member that joined through that broker would start at the end.
func TestSetGroupConfigWaitsForABrokerWithTheDefault(t *testing.T) {
	inBubble(t, func(k *testkit.Kit) {
		lag := faultnet.Fault{Key: int16(kmsg.DescribeConfigs), Node: 1, Action: faultnet.Rewrite, Edit: func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs = []kmsg.DescribeConfigsResponseResourceConfig{
				{Name: "share.auto.offset.reset", Value: new("latest"), Source: kmsg.ConfigSourceDefaultConfig},
			}
		}}
		waitsFor(k, lag, func(ctx context.Context, group string) error { return setEarliest(ctx, k, group) })
	})
}

func TestSetupNeedsNoParticularBroker(t *testing.T) {
	inBubble(t, func(k *testkit.Kit) {
		silent := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.DescribeConfigs), Node: 0, Times: faultnet.Forever, Action: faultnet.Delay})
		require.NoError(k, shareconsumer.CreateClaimLog(k.Within(time.Hour), k.Client(), "claims", nil))
		require.NoError(k, setEarliest(k.Within(time.Hour), k, "g"))
		require.Positive(k, silent.Hits())
	})
}

func TestKafkasScriptsSetUpAndRewindAShareGroup(t *testing.T) {
	g := newRealShareGroup(t, kafkatest.ShareGroups)
	for _, setting := range []string{"share.auto.offset.reset=earliest", "share.isolation.level=read_committed"} {
		g.runFrom("docs/reference/share-groups.md", "kafka-configs.sh", "NAME=VALUE", setting)
	}
	process := func() {
		consumer := g.newMember()
		require.NoError(t, g.beginWith(consumer).Commit(g.ctx))
		require.NoError(t, consumer.Close(g.ctx))
	}
	process()

	g.runFrom("docs/reference/claim-log.md", "kafka-share-groups.sh")
	tooEarly := g.newMember()
	_, err := tooEarly.Poll(g.ctx, 1)
	require.ErrorIs(t, err, shareconsumer.ErrClaimLogConfig, "the rewind alone")
	require.NoError(t, tooEarly.Close(g.ctx))

	_, err = shareconsumer.BumpGeneration(g.ctx, g.nc, g.claimLog, g.name)
	require.NoError(t, err)
	process()
}

// docs/reference/share-groups.md advises raising these limits.
func TestBrokersBoundAShareGroupsLimits(t *testing.T) {
	g := newRealShareGroup(t, kafkatest.GroupLimits)
	for setting, values := range map[string]struct{ highest, tooHigh string }{
		"share.delivery.count.limit":       {"10", "11"},
		"share.partition.max.record.locks": {"4000", "4001"},
		"share.record.lock.duration.ms":    {"60000", "60001"},
	} {
		require.NoError(t, shareconsumer.SetGroupConfig(g.ctx, g.nc, g.name, map[string]string{setting: values.highest}))
		err := shareconsumer.SetGroupConfig(g.ctx, g.nc, g.name, map[string]string{setting: values.tooHigh})
		require.ErrorIs(t, err, kerr.InvalidConfig, setting)
	}
}
