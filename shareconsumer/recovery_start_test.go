package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
)

// Had the member joined before the check, the group would not be empty, and the skip would count as a drop.
func TestTopicThatIsSubscribedDuringAPollIsCheckedBeforeTheJoin(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(1)
		s.acceptAll(s.member())
		s.order(3)
		s.moveTo(3)
		c, err := shareconsumer.New(s.process(), shopGroup, shareconsumer.ClaimLog(shopLog))
		require.NoError(t, err)
		defer c.Close(t.Context())
		failed := make(chan error, 1)
		go func() { failed <- s.firstError(c) }()
		bubble.Pass(10 * time.Second)
		c.Subscribe("orders")
		require.ErrorContains(t, <-failed, "ktxn claims skip")
		require.Zero(t, c.GroupMetadata().MemberEpoch)
	})
}

// A member that believed the default would store the ends of the partitions as the group's start.
func TestBrokerThatHasNotLearnedOfEarliestDoesNotSkipTheBacklog(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		k.write("backlog")
		stale := k.edit(kmsg.DescribeConfigs, func(_ kmsg.Request, resp kmsg.Response) {
			for _, resource := range resp.(*kmsg.DescribeConfigsResponse).Resources {
				for i := range resource.Configs {
					if c := &resource.Configs[i]; c.Name == "share.auto.offset.reset" {
						c.Value, c.Source = new("latest"), kmsg.ConfigSourceDefaultConfig
					}
				}
			}
		})
		c := k.consumer(shareconsumer.ClaimLog(shopLog), shareconsumer.AssumeGroupIsSetUp())
		require.Equal(k, "backlog", string(k.poll(c, 1)[0].Value))
		require.Positive(k, stale.Hits())
	})
}

// Kafka stores a start offset only with the next acknowledgement, so it trails in an idle partition. The first case
// takes the steps that docs/reference/claim-log.md gives for a group that has run without a claim log.
func TestOffsetsBehindATrailingStartOffsetStayFinished(t *testing.T) {
	t.Parallel()
	for name, pass := range map[string]func(k *kit, log string){
		"accepted without a claim log": func(k *kit, _ string) { k.makeProgress() },
		"dropped and skipped": func(k *kit, log string) {
			c := k.consumer(shareconsumer.ClaimLog(log))
			k.dropOne(c, "skipped")
			require.NoError(k, c.Close(k.Ctx()))
			require.NoError(k, shareconsumer.MarkSkipped(k.Ctx(), k.nc, log, k.group, k.Topic, 0))
		},
	} {
		for _, b := range backends[:2] {
			t.Run(name+"/"+b.Name, func(t *testing.T) {
				on(t, b, func(k *kit) {
					log := k.Topic + "-claims"
					require.NoError(k, shareconsumer.CreateClaimLog(k.Ctx(), k.nc, log, nil))
					pass(k, log)
					c := k.consumer(shareconsumer.ClaimLog(log))
					for c.GroupMetadata().MemberEpoch == 0 { // the producers stay paused until the member has started
						k.idle(c, 100*time.Millisecond)
					}
					k.dropOne(c, "dropped")
					recovered := k.poll(c, 1)[0]
					require.Equal(k, "dropped", string(recovered.Value))
					recovered.Ack(kgo.AckAccept)
					k.flush(c)
					k.dropOne(c, "later") // by then, c would have returned the first record
					require.Equal(k, "later", string(k.poll(c, 1)[0].Value))
				})
			})
		}
	}
}

// dropOne writes a record, and releases it until Kafka drops it. c must return no other record.
func (k *kit) dropOne(c *shareconsumer.Consumer, value string) {
	k.Helper()
	k.write(value)
	for range 5 {
		r := k.poll(c, 1)[0]
		require.Equal(k, value, string(r.Value), "delivery %d", r.DeliveryCount())
		r.Ack(kgo.AckRelease)
		k.flush(c)
	}
}
