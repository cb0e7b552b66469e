package shareconsumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

func stateFactor(replicas string) txntest.Opt {
	return txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"share.coordinator.state.topic.replication.factor": replicas}))
}

// withholdAssignments makes heartbeats succeed without partitions, as Kafka's do while it has no state topic.
func (k *kit) withholdAssignments() *faultnet.Injection {
	return k.edit(kmsg.ShareGroupHeartbeat, func(_ kmsg.Request, resp kmsg.Response) {
		resp.(*kmsg.ShareGroupHeartbeatResponse).Assignment = nil
	})
}

func TestPollNamesAStateTopicThatCannotBeCreated(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		opts     []txntest.Opt
		isDenied bool
		want     string // empty if the topic must not be blamed
	}{
		"too few brokers": {
			opts: []txntest.Opt{stateFactor("2")},
			want: "Kafka cannot create __share_group_state: share.coordinator.state.topic.replication.factor is 2, but the number of live brokers is 1",
		},
		"enough brokers":        {opts: []txntest.Opt{stateFactor("1")}},
		"the topic exists":      {opts: []txntest.Opt{stateFactor("2"), txntest.SeedTopics(1, "__share_group_state")}},
		"no ACL, one broker":    {isDenied: true, want: "probably cannot create __share_group_state: share.coordinator.state.topic.replication.factor is 3 by default"},
		"no ACL, three brokers": {isDenied: true, opts: []txntest.Opt{txntest.NumBrokers(3)}},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				withheld := k.withholdAssignments()
				if c.isDenied {
					k.inject(kmsg.DescribeConfigs, faultnet.Answer, faultnet.Forever, kerr.ClusterAuthorizationFailed.Code)
				}
				consumer := k.consumer(shareconsumer.AssumeGroupIsSetUp())
				began := time.Now()
				_, err := consumer.Poll(k.Within(40*time.Second), 1)
				require.Positive(k, withheld.Hits())
				if c.want == "" {
					require.ErrorIs(k, err, context.DeadlineExceeded)
					require.NotContains(k, err.Error(), "__share_group_state")
					return
				}
				require.ErrorContains(k, err, c.want)
				require.NotErrorIs(k, err, context.DeadlineExceeded)
				require.Equal(k, c.isDenied, time.Since(began) >= 30*time.Second, "only a guess waits")
				_, err = consumer.Poll(k.Within(time.Second), 1)
				require.ErrorContains(k, err, c.want, "as the reason for a wait")

				withheld.Remove()
				k.inject(kmsg.ShareGroupHeartbeat, faultnet.Answer, 1, kerr.UnknownMemberID.Code) // a join gets the whole assignment
				k.write("a")
				k.poll(consumer, 1)
				_, err = consumer.Poll(k.Within(15*time.Second), 1)
				require.NotContains(k, err.Error(), "__share_group_state")
			}, c.opts...)
		})
	}
}

func TestStateTopicIsNotCheckedWithPartitionsOrForAMissingTopic(t *testing.T) {
	embedded(t, func(k *kit) {
		assigned, waiting := k.consumer(shareconsumer.AssumeGroupIsSetUp()), k.consumer(shareconsumer.AssumeGroupIsSetUp())
		waiting.Subscribe("missing")
		before := k.Requests(kmsg.DescribeConfigs)
		_, err := assigned.Poll(k.Within(30*time.Second), 1)
		require.ErrorIs(k, err, context.DeadlineExceeded)
		_, err = waiting.Poll(k.Within(30*time.Second), 1)
		require.ErrorIs(k, err, kerr.UnknownTopicOrPartition)
		require.Equal(k, before, k.Requests(kmsg.DescribeConfigs))
	}, stateFactor("3"))
}
