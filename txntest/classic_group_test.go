package txntest_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

// longTimeout is a session or rebalance timeout that no test reaches.
const longTimeout = 2 * time.Minute

// testGroup is the group of commitOffset, on a cluster with one node.
type testGroup struct {
	*raw

	opts []kgo.Opt
	name string
}

// onGroupBackends runs a test on txntest, in a bubble, and on Kafka.
func onGroupBackends(t *testing.T, run func(t *testing.T, g *testGroup)) {
	t.Helper()
	start := func(t *testing.T, r *raw, opts []kgo.Opt) {
		t.Helper()
		g := &testGroup{r, slices.Clip(opts), "g-" + r.id}
		g.await("the coordinator is loaded", func() bool {
			req := kmsg.NewPtrDescribeGroupsRequest()
			req.Groups = []string{g.name}
			resp, err := req.RequestWith(t.Context(), r.cl)
			return err == nil && !kerr.IsRetriable(kerr.ErrorForCode(resp.Groups[0].ErrorCode))
		})
		run(t, g)
	}
	t.Run("embedded", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := oneNode(t, txntest.InMemory(), txntest.KfakeOpts(kfake.GroupMinSessionTimeout(time.Second)))
			start(t, newRaw(t, c, "id"), c.Opts())
		})
	})
	t.Run("Kafka 4.4.0", func(t *testing.T) {
		start(t, onKafka(t, kafkatest.Latest()), kafkatest.Shared(t, kafkatest.Latest()).Opts())
	})
}

func (g *testGroup) await(what string, done func() bool) {
	g.t.Helper()
	require.Eventually(g.t, done, 15*time.Second, 50*time.Millisecond, what)
}

func (g *testGroup) described() kmsg.DescribeGroupsResponseGroup {
	req := kmsg.NewPtrDescribeGroupsRequest()
	req.Groups = []string{g.name}
	return g.call(req).(*kmsg.DescribeGroupsResponse).Groups[0]
}

func (g *testGroup) awaitMembers(n int) {
	g.t.Helper()
	g.await(fmt.Sprintf("the group has %d members", n), func() bool { return len(g.described().Members) == n })
}

// joiner is a member of a classic group. It sends nothing on its own.
type joiner struct {
	*raw

	req    *kmsg.JoinGroupRequest
	joined *kmsg.JoinGroupResponse
}

// joiner returns a member whose metadata is its name. It has not joined yet.
func (g *testGroup) joiner(name string, static bool, session, rebalance time.Duration) *joiner {
	req := kmsg.NewPtrJoinGroupRequest()
	req.Group, req.ProtocolType = g.name, "test"
	req.SessionTimeoutMillis, req.RebalanceTimeoutMillis = int32(session.Milliseconds()), int32(rebalance.Milliseconds())
	req.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "p", Metadata: []byte(name)}}
	j := &joiner{raw: rawOn(g.t, g.opts, g.node, g.id, g.topic), req: req}
	if static {
		req.InstanceID = &name
		return j
	}
	resp := j.call(req).(*kmsg.JoinGroupResponse)
	require.Equal(g.t, kerr.MemberIDRequired.Code, resp.ErrorCode)
	req.MemberID = resp.MemberID
	return j
}

// startJoin sends JoinGroup. wait returns once the member has joined.
func (j *joiner) startJoin() (wait func()) {
	var (
		resp kmsg.Response
		err  error
		done = make(chan struct{})
	)
	go func() {
		defer close(done)
		resp, err = j.try(j.req)
	}()
	return func() {
		j.t.Helper()
		<-done
		require.NoError(j.t, err)
		j.joined = resp.(*kmsg.JoinGroupResponse)
		require.Zero(j.t, j.joined.ErrorCode)
		j.req.MemberID = j.joined.MemberID
	}
}

func (j *joiner) join() { j.t.Helper(); j.startJoin()() }

// sync returns the member's assignment. A leader assigns each member its metadata.
func (j *joiner) sync() string {
	j.t.Helper()
	req := kmsg.NewPtrSyncGroupRequest()
	req.Group, req.MemberID, req.InstanceID, req.Generation = j.req.Group, j.req.MemberID, j.req.InstanceID, j.joined.Generation
	req.ProtocolType, req.Protocol = j.joined.ProtocolType, j.joined.Protocol
	for _, m := range j.joined.Members {
		req.GroupAssignment = append(req.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{MemberID: m.MemberID, MemberAssignment: m.ProtocolMetadata})
	}
	resp := j.call(req).(*kmsg.SyncGroupResponse)
	require.Zero(j.t, resp.ErrorCode)
	return string(resp.MemberAssignment)
}

func (j *joiner) beat() int16 {
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group, req.MemberID, req.InstanceID, req.Generation = j.req.Group, j.req.MemberID, j.req.InstanceID, j.joined.Generation
	return j.call(req).(*kmsg.HeartbeatResponse).ErrorCode
}

// form starts a generation of the members. Only the leader has sent SyncGroup.
func (g *testGroup) form(leader *joiner, others ...*joiner) {
	g.t.Helper()
	leader.join()
	leader.sync()
	var waits []func()
	for _, j := range others {
		waits = append(waits, j.startJoin())
	}
	g.awaitMembers(1 + len(others))
	leader.join()
	for _, wait := range waits {
		wait()
	}
	leader.sync()
}

// kfake starts the session timer of each such member with a probability of one half.
func TestMembersThatDieDuringJoinGroupAreRemoved(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(_ *testing.T, g *testGroup) {
		leader := g.joiner("leader", false, longTimeout, longTimeout)
		g.form(leader)
		for i := range 16 {
			j := g.joiner(fmt.Sprint("dead-", i), i%2 == 0, 2*time.Second, longTimeout)
			j.startJoin()
			g.awaitMembers(i + 2)
			j.cl.Close()
		}
		leader.join()
		leader.sync()
		g.awaitMembers(1)
	})
}

func TestMemberWithoutSyncGroupIsRemovedAtTheRebalanceTimeout(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(t *testing.T, g *testGroup) {
		leader := g.joiner("leader", false, longTimeout, 2*time.Second)
		g.form(leader, g.joiner("silent", false, longTimeout, 2*time.Second))
		g.await("a rebalance starts", func() bool { return leader.beat() == kerr.RebalanceInProgress.Code })
		leader.join()
		require.Len(t, leader.joined.Members, 1)
	})
}

func TestSessionDoesNotExpireDuringJoinGroup(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(t *testing.T, g *testGroup) {
		leader := g.joiner("leader", false, 2*time.Second, 3*time.Second)
		dead := g.joiner("dead", false, longTimeout, 3*time.Second)
		g.form(leader, dead)
		dead.sync()
		leader.join()
		require.Len(t, leader.joined.Members, 1)
	})
}

func TestJoinGroupDoesNotRestartTheRebalanceTimeout(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(_ *testing.T, g *testGroup) {
		late := g.joiner("late", false, longTimeout, 2*time.Second)
		g.form(late)
		require.Eventually(g.t, func() bool {
			g.joiner("new", false, longTimeout, 2*time.Second).startJoin()
			return late.beat() == kerr.UnknownMemberID.Code
		}, 15*time.Second, 500*time.Millisecond)
	})
}

func TestUnusedMemberIDExpires(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(t *testing.T, g *testGroup) {
		unused := g.joiner("unused", false, time.Second, longTimeout)
		g.joiner("clock", false, 2*time.Second, longTimeout).join()
		g.awaitMembers(0)
		require.Equal(t, kerr.UnknownMemberID.Code, unused.call(unused.req).(*kmsg.JoinGroupResponse).ErrorCode)
	})
}

func TestStaticMemberThatMissesARebalance(t *testing.T) {
	t.Parallel()
	// miss returns a static member and the leader of a generation that it has missed.
	miss := func(t *testing.T, g *testGroup, wasLeader bool) (static, leader *joiner) {
		t.Helper()
		static = g.joiner("static", true, longTimeout, 2*time.Second)
		leader = g.joiner("dynamic", false, longTimeout, 2*time.Second)
		if wasLeader {
			g.form(static, leader)
			leader.sync()
		} else {
			g.form(leader, static)
			static.sync()
		}
		leader.req.Protocols[0].Metadata = []byte("changed")
		leader.join()
		require.Equal(t, static.joined.Generation+1, leader.joined.Generation)
		require.Equal(t, leader.req.MemberID, leader.joined.LeaderID)
		require.Len(t, leader.joined.Members, 2)
		require.Equal(t, "changed", leader.sync())
		return static, leader
	}
	for role, wasLeader := range map[string]bool{"leader": true, "follower": false} {
		t.Run(role+" rejoins", func(t *testing.T) {
			t.Parallel()
			onGroupBackends(t, func(t *testing.T, g *testGroup) {
				static, leader := miss(t, g, wasLeader)
				id := static.req.MemberID
				require.Equal(t, kerr.IllegalGeneration.Code, static.beat())
				static.join()
				require.Equal(t, id, static.joined.MemberID)
				require.Equal(t, leader.joined.Generation, static.joined.Generation)
				require.Equal(t, leader.req.MemberID, static.joined.LeaderID)
				require.Equal(t, "static", static.sync())

				wait := leader.startJoin()
				g.await("the new leader starts a rebalance", func() bool { return static.beat() == kerr.RebalanceInProgress.Code })
				static.join()
				wait()
			})
		})
		t.Run(role+" is dead", func(t *testing.T) {
			t.Parallel()
			onGroupBackends(t, func(t *testing.T, g *testGroup) {
				_, leader := miss(t, g, wasLeader)
				g.awaitMembers(1) // a rebalance timeout later, since it sends no SyncGroup
				leader.join()
				require.Len(t, leader.joined.Members, 1)
			})
		})
	}
}

// kfake elects a random member, so there are enough absent ones to make one of them likely.
func TestAbsentStaticMemberIsNotElected(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(t *testing.T, g *testGroup) {
		var static []*joiner
		for i := range 6 {
			static = append(static, g.joiner(fmt.Sprint("static-", i), true, longTimeout, 2*time.Second))
		}
		g.form(g.joiner("dead", false, longTimeout, 2*time.Second), static...)
		for _, j := range static {
			j.sync()
		}
		leader := g.joiner("new", false, longTimeout, 2*time.Second)
		leader.join()
		require.Len(t, leader.joined.Members, 7)
		require.Equal(t, "new", leader.sync())
	})
}

func TestTxnOffsetCommitDuringARebalance(t *testing.T) {
	t.Parallel()
	onGroupBackends(t, func(t *testing.T, g *testGroup) {
		o := g.init()
		first := g.joiner("first", false, longTimeout, longTimeout)
		first.join()
		require.Equal(t, "CompletingRebalance", g.described().State)
		require.Zero(t, commitOffsetAs(g.raw, o, 5, 1, first.req.MemberID))
		first.sync()

		wait := g.joiner("second", false, longTimeout, longTimeout).startJoin()
		g.awaitMembers(2)
		require.Equal(t, "PreparingRebalance", g.described().State)
		require.Zero(t, commitOffsetAs(g.raw, o, 5, 2, first.req.MemberID))

		first.join()
		wait()
		require.Equal(t, kerr.IllegalGeneration.Code, commitOffsetAs(g.raw, o, 5, 3, first.req.MemberID))
	})
}
