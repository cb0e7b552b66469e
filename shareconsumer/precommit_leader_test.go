package shareconsumer_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Corner case 1 of KIP-1289: the leader restarts and forgets the staged records. The
// consumer has noticed the broken connection, so no EndTxn is sent.
func TestLeaderRestartBeforeCommit(t *testing.T) {
	eachMode(t, func(k *kit, _ txntest.LockMode) {
		leader, _ := k.apart("id-" + k.group)
		c, s, _ := k.staged(3)
		k.die(leader)
		k.produce(1)
		again := k.poll(c, 4) // the records and the new one
		k.notCommitted(s, shareconsumer.ErrNotHeld)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, again...)
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothing(c, 300*time.Millisecond)
	}, txntest.NumBrokers(3))
}

// commitDuring commits, and calls fn after the pre-commit check, before the coordinator gets the
// EndTxn.
func (k *kit) commitDuring(s *txnsession.Session, fn func()) {
	k.Helper()
	end := k.inject(kmsg.EndTxn, faultnet.DelayRequest, 1, 0)
	committed := make(chan error, 1)
	go func() { committed <- s.Commit(k.Ctx()) }()
	require.NoError(k, end.WaitHits(k.Ctx(), 1))
	fn()
	end.Release()
	require.NoError(k, <-committed)
}

// Corner case 1 of KIP-1289: the leader restarts between the pre-commit check and the end. The
// transaction commits, and the records are delivered again. KIP-1289 v1 accepts that.
func TestLeaderRestartAfterPreCommitCheck(t *testing.T) {
	embedded(t, func(k *kit) {
		leader, _ := k.apart("id-" + k.group)
		c, s, recs := k.staged(3)
		k.commitDuring(s, func() { k.die(leader) })
		again := k.poll(c, 3)
		require.Equal(k, values(recs), values(again))
		c.MarkAcks(kgo.AckAccept, again...)
		k.flush(c)
	}, txntest.NumBrokers(3))
}

// Corner case 12 of KIP-1289: the leader moves between the pre-commit check and the end. The
// transaction commits. The records are delivered again, unless the cluster keeps staged records.
func TestLeaderMovesAfterPreCommitCheck(t *testing.T) {
	eachMode(t, func(k *kit, mode txntest.LockMode) {
		_, third := k.apart("id-" + k.group)
		c, s, recs := k.staged(3)
		k.commitDuring(s, func() { k.lead(third) })
		if mode == txntest.LocksHeld {
			k.nothing(c, 300*time.Millisecond)
			return
		}
		require.Equal(k, values(recs), values(k.poll(c, 3)))
	}, txntest.NumBrokers(3))
}

// A leader moves away and back, and has forgotten the staged records. The consumer has
// noticed it, so the commit is rejected.
func TestPreCommitCheckAfterALeaderWasAway(t *testing.T) {
	embedded(t, func(k *kit) {
		k.lead(0)
		c, s, _ := k.staged(3)
		for _, node := range []int32{1, 0} {
			k.lead(node)
			k.produce(3)
			for seen := map[string]bool{}; len(seen) < 3; {
				for _, r := range k.poll(c, 1) {
					for v := range 3 {
						if string(r.Value) == fmt.Sprint(k.sent-1-v) {
							seen[string(r.Value)] = true
						}
					}
					r.Ack(kgo.AckAccept)
				}
			}
		}
		k.notCommitted(s, shareconsumer.ErrNotHeld)
	}, txntest.NumBrokers(3))
}

// The leader moves while a transaction has records. After the abort they come from the
// new leader only, and not from the consumer's memory, too.
func TestAbortAfterALeaderMoved(t *testing.T) {
	embedded(t, func(k *kit) {
		k.lead(0)
		c, s, _ := k.staged(3)
		k.lead(1)
		k.produce(3)
		again := k.poll(c, 6)
		require.Len(k, values(again), 6)
		require.Error(k, s.Commit(k.Ctx()))
		require.NoError(k, s.Abort(k.Ctx()))
		k.nothing(c, 300*time.Millisecond)
		c.MarkAcks(kgo.AckAccept, again...)
		k.flush(c)
	}, txntest.NumBrokers(3))
}

// The leader is cut off while it seems to hold a fetch, and another member has the
// records. The fetch without a response does not count as a confirmation.
func TestPreCommitCheckWhileTheLeaderIsCutOff(t *testing.T) {
	follower(t, func(k *kit) {
		leader, third := k.apart("id-" + k.group)
		c, s, recs := k.staged(3)
		addr, ok := k.Net.Addr(leader)
		require.True(k, ok)
		k.Net.Blackhole(addr)
		k.lead(third)
		nc := k.Client(kgo.Dialer(k.Dial)) // around the broken network
		other, err := shareconsumer.New(nc, k.group, shareconsumer.Topics(k.Topic))
		require.NoError(k, err)
		k.Cleanup(func() { _ = other.Close(context.Background()) })
		require.Contains(k, values(recs), string(k.poll(other, 1)[0].Value))
		fetches := k.Requests(kmsg.ShareFetch)
		polling, stop := context.WithCancel(k.Ctx())
		polled := make(chan struct{})
		go func() {
			defer close(polled)
			_, _ = c.Poll(polling, 1)
		}()
		require.NoError(k, k.Net.WaitRequests(k.Ctx(), int16(kmsg.ShareFetch), fetches+1))
		k.emb.Advance(100 * time.Millisecond) // the broker might hold it for longer
		require.ErrorIs(k, s.Commit(k.Ctx()), shareconsumer.ErrNotHeld)
		require.Zero(k, k.Requests(kmsg.EndTxn))
		stop()
		<-polled
		k.Net.HealAll() // or Close would wait for the leader
	}, txntest.NumBrokers(3))
}

// unassigned takes away a member's partitions until the returned fault is removed: the group
// reports an unknown member, and the join response is delayed.
func (k *kit) unassigned(c *shareconsumer.Consumer) *faultnet.Injection {
	k.Helper()
	beat := func(join bool) func(faultnet.Request) bool {
		id := c.GroupMetadata().MemberID
		return decoded(func(r *kmsg.ShareGroupHeartbeatRequest) bool { return r.MemberID == id && join == (r.MemberEpoch == 0) })
	}
	k.Net.Inject(faultnet.Fault{
		Key: int16(kmsg.ShareGroupHeartbeat), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.UnknownMemberID.Code, Match: beat(false),
	})
	join := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.ShareGroupHeartbeat), Node: faultnet.Any, Action: faultnet.Delay, Match: beat(true)})
	c.Subscribe(k.Topic)
	require.NoError(k, join.WaitApplied(k.Ctx()))
	return join
}

// The leader moves while the partition is not assigned to this member. The commit of the
// staged records is rejected.
func TestLeaderMovesWhileUnassigned(t *testing.T) {
	embedded(t, func(k *kit) {
		k.lead(0)
		c, s, recs := k.staged(3)
		join := k.unassigned(c)
		k.lead(1)
		k.learn()
		join.Remove()
		require.Equal(k, values(recs), values(k.poll(c, 3)))
		k.notCommitted(s, shareconsumer.ErrNotHeld)
	}, txntest.NumBrokers(3))
}

// The response to an acknowledgement says that the leader has moved. The commit of the
// staged records is rejected.
func TestLeaderMovedSaysAnAcknowledgement(t *testing.T) {
	embedded(t, func(k *kit) {
		k.lead(0)
		c, s, recs := k.begun(2*partitions, txnsession.OwnConnection()) // not behind the join that is held
		staged := make(map[int32]*shareconsumer.Record)
		var others []*shareconsumer.Record
		for _, r := range recs {
			if staged[r.Partition] != nil {
				others = append(others, r)
				continue
			}
			staged[r.Partition] = r
			k.stage(c, s, r)
		}
		defer k.unassigned(c).Remove()
		k.lead(1)
		c.MarkAcks(kgo.AckRelease, others...)
		rs, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.ErrorIs(k, rs.FirstErr(), kerr.NotLeaderForPartition)
		k.notCommitted(s, shareconsumer.ErrNotHeld)
	}, txntest.NumBrokers(3))
}
