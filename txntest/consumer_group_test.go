package txntest_test

import (
	"crypto/rand"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// heartbeater is a member of a KIP-848 group. It sends nothing on its own.
type heartbeater struct {
	g        *testGroup
	req      *kmsg.ConsumerGroupHeartbeatRequest
	assigned []kmsg.ConsumerGroupHeartbeatRequestTopic
}

// heartbeater returns a member that has joined.
func (g *testGroup) heartbeater(instanceID *string, rebalance time.Duration) *heartbeater {
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.InstanceID = g.name, rand.Text()[:22], instanceID
	req.RebalanceTimeoutMillis, req.SubscribedTopicNames = int32(rebalance.Milliseconds()), []string{g.topic}
	h := &heartbeater{g: g, req: req}
	h.send(0)
	return h
}

// send joins or leaves.
func (h *heartbeater) send(epoch int32) {
	h.g.t.Helper()
	h.req.MemberEpoch, h.req.Topics = epoch, []kmsg.ConsumerGroupHeartbeatRequestTopic{}
	require.Zero(h.g.t, h.beat())
}

func (h *heartbeater) beat() int16 {
	resp := h.g.call(h.req).(*kmsg.ConsumerGroupHeartbeatResponse)
	if resp.ErrorCode == 0 {
		h.req.MemberEpoch = resp.MemberEpoch
	}
	if resp.Assignment != nil {
		h.assigned = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		for _, t := range resp.Assignment.Topics {
			h.assigned = append(h.assigned, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: t.TopicID, Partitions: t.Partitions})
		}
	}
	return resp.ErrorCode
}

// awaitTopics acknowledges each assignment until the member has n topics.
func (h *heartbeater) awaitTopics(n int) {
	h.g.t.Helper()
	h.g.await("the assignment changes", func() bool {
		h.req.Topics = h.assigned
		return h.beat() == 0 && len(h.req.Topics) == n
	})
}

func (g *testGroup) shortenConsumerSessions() {
	groupConfigs(g.t, g.opts, g.name, map[string]string{"consumer.session.timeout.ms": "2000", "consumer.heartbeat.interval.ms": "500"})
	g.await("the broker has the config", func() bool {
		req := kmsg.NewPtrDescribeConfigsRequest()
		req.Resources = []kmsg.DescribeConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: g.name, ConfigNames: []string{"consumer.session.timeout.ms"},
		}}
		return *g.call(req).(*kmsg.DescribeConfigsResponse).Resources[0].Configs[0].Value == "2000"
	})
}

func TestStaticMemberThatLeftIsRemovedAtTheSessionTimeout(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(_ *testing.T, g *testGroup) {
		g.shortenConsumerSessions()
		static := g.heartbeater(new("static"), longTimeout)
		static.awaitTopics(1)
		static.send(-2)
		g.heartbeater(nil, longTimeout).awaitTopics(1)
	})
}

func TestMemberThatDoesNotRevokeIsRemovedAtTheRebalanceTimeout(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(_ *testing.T, g *testGroup) {
		stuck := g.heartbeater(nil, time.Second)
		stuck.awaitTopics(1)
		stuck.req.SubscribedTopicNames = []string{g.topic + "-other"}
		g.await("the member is removed", func() bool { return stuck.beat() == kerr.UnknownMemberID.Code })
	})
}

func TestConsumerThatRevokesOrRejoinsInTimeIsKept(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := oneNode(t, txntest.InMemory())
		g := &testGroup{newRaw(t, c, "id"), c.Opts(), "g"}
		m := g.heartbeater(new("static"), time.Second)
		m.awaitTopics(1)
		m.send(-2)
		time.Sleep(40 * time.Second) // the bubble's clock; the session timeout is 45 seconds
		require.Empty(t, g.heartbeater(nil, longTimeout).assigned, "the partition is reserved")
		m.send(0)
		m.req.SubscribedTopicNames = []string{"other"}
		m.awaitTopics(0)
		time.Sleep(40 * time.Second) // the bubble's clock
		require.Zero(t, m.beat())
	})
}

// kfake gets these right.
func TestMembersThatDieAfterJoiningAreRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := oneNode(t, txntest.InMemory())
		g := &testGroup{newRaw(t, c, "id"), c.Opts(), "g"}
		g.heartbeater(nil, longTimeout)
		g.heartbeater(new("static"), longTimeout)
		shareOn(t, c.Opts(), 0, "share", "t").cl.Close()
		time.Sleep(46 * time.Second) // the bubble's clock

		admin := kadm.NewClient(g.cl)
		consumers, err := admin.DescribeConsumerGroups(t.Context(), "g")
		require.NoError(t, err)
		require.Equal(t, "Empty", consumers["g"].State)
		sharers, err := admin.DescribeShareGroups(t.Context(), "share")
		require.NoError(t, err)
		require.Empty(t, sharers["share"].Members)
	})
}

// Kafka converts such a group instead. docs/reference/txntest.md names this difference.
func TestGroupCannotMixClassicAndKIP848Members(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := oneNode(t, txntest.InMemory())
		classic := &testGroup{newRaw(t, c, "id"), c.Opts(), "classic"}
		classic.joiner("a", true, time.Minute, time.Minute).join()
		modern := &testGroup{newRaw(t, c, "id"), c.Opts(), "modern"}
		other := modern.heartbeater(nil, time.Minute)
		other.awaitTopics(1)

		intruder := modern.joiner("b", true, time.Minute, time.Minute)
		intruder.join()
		require.Len(t, intruder.joined.Members, 1, "it would assign all partitions to itself")
		require.Zero(t, other.beat())
		require.Len(t, other.assigned, 1, "the KIP-848 member keeps them too")

		other.req.Group, other.req.MemberEpoch = classic.name, 0
		require.Equal(t, kerr.GroupIDNotFound.Code, other.beat())
	})
}
