package shareconsumer_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// A group cannot be deleted while it has a member. Afterwards the next member begins from
// the start.
func TestGroupDeleted(t *testing.T) {
	each(t, func(k *kit) {
		k.produce(6)
		c := k.consumer()
		first := k.poll(c, 6)
		c.MarkAcks(kgo.AckAccept, first...)
		k.flush(c)
		require.ErrorIs(k, k.deleteGroup(), kerr.NonEmptyGroup, "an idle member keeps it")
		k.produce(1)
		last := k.poll(c, 1)
		require.Equal(k, "6", string(last[0].Value))
		last[0].Ack(kgo.AckAccept)
		k.flush(c)
		require.NoError(k, c.Close(k.Ctx()))
		require.NoError(k, k.deleteGroup())
		k.produce(1)
		again := k.poll(k.consumer(), 8)
		require.Len(k, values(again), 8, "from the start, each once")
	})
}

// A member is cut off until the group has forgotten it and is deleted. When it is back,
// it joins the new group.
func TestGroupDeletedWhileAway(t *testing.T) {
	eachQuick(t, func(k *kit) {
		k.produce(6)
		c := k.consumer()
		held := k.poll(c, 6)
		k.Net.BlackholeAll()
		require.Eventually(k, func() bool { return k.deleteGroup() == nil }, 60*time.Second, 100*time.Millisecond, "the group forgets its member")
		k.Net.HealAll()
		k.produce(1)
		got := make(map[string]int)
		for ctx := k.Ctx(); got["6"] == 0; { // the new group redelivers all records, in any order
			b, err := c.Poll(ctx, 10)
			if ctx.Err() != nil {
				require.NoError(k, err)
			}
			for _, r := range b.Records {
				got[string(r.Value)]++
				r.Ack(kgo.AckAccept)
			}
		}
		c.MarkAcks(kgo.AckRelease, held...)
		_, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		k.produce(1)
		for ctx := k.Ctx(); got["7"] == 0; {
			b, err := c.Poll(ctx, 10)
			require.NoError(k, err)
			for _, r := range b.Records {
				got[string(r.Value)]++
				r.Ack(kgo.AckAccept)
			}
		}
		k.flush(c)
	})
}

// A consumer group with offsets has the name of the share group. Poll says so, and the
// consumer joins once the name is free.
func TestNameOfAConsumerGroup(t *testing.T) {
	each(t, func(k *kit) {
		var offsets kadm.Offsets
		offsets.Add(kadm.Offset{Topic: k.Topic, At: 0})
		_, err := kadm.NewClient(k.raw).CommitOffsets(k.Ctx(), k.group, offsets)
		require.NoError(k, err)
		k.produce(1)
		c := k.consumer()
		_, err = c.Poll(k.Ctx(), 1)
		require.ErrorIs(k, err, kerr.GroupIDNotFound)
		require.ErrorContains(k, err, k.group)
		require.ErrorContains(k, err, "in use by a group of another type")
		require.NoError(k, k.deleteGroup())
		for ctx := k.Ctx(); ; {
			b, err := c.Poll(ctx, 1)
			require.NoError(k, ctx.Err(), "%v", err)
			if len(b.Records) == 1 {
				return
			}
		}
	})
}

// The group does not know the member any more, as after a restart of the coordinator. The
// member joins again within one heartbeat interval.
func TestMembershipForgotten(t *testing.T) {
	eachQuick(t, func(k *kit) {
		k.produce(1)
		c := k.consumer()
		k.poll(c, 1)[0].Ack(kgo.AckAccept)
		k.inject(kmsg.ShareGroupHeartbeat, faultnet.Answer, 1, kerr.UnknownMemberID.Code)
		var rejected, next faultnet.Request
		require.NoError(k, k.Net.Wait(k.Ctx(), func(log []faultnet.Request) bool {
			beats := slices.DeleteFunc(slices.Clone(log), func(r faultnet.Request) bool { return r.Key != int16(kmsg.ShareGroupHeartbeat) })
			i := slices.IndexFunc(beats, func(r faultnet.Request) bool { return r.Action == faultnet.Answer })
			if i < 0 || i+1 == len(beats) || beats[i+1].Body == nil {
				return false
			}
			rejected, next = beats[i], beats[i+1]
			return true
		}))
		req, err := next.Decode()
		require.NoError(k, err)
		require.Zero(k, req.(*kmsg.ShareGroupHeartbeatRequest).MemberEpoch)
		require.Less(k, next.At.Sub(rejected.At), quickInterval+3*time.Second)
		k.produce(3)
		require.Len(k, k.poll(c, 3), 3)
		require.Less(k, k.Requests(kmsg.ShareGroupHeartbeat), 40, "no spin")
		require.Less(k, k.Requests(kmsg.ShareFetch), 100, "no spin")
	})
}

// The response to a join is lost, so the coordinator knows the member already. The member
// joins again without waiting until its old session times out.
func TestJoinResponseLost(t *testing.T) {
	each(t, func(k *kit) {
		k.produce(3)
		lost := k.inject(kmsg.ShareGroupHeartbeat, faultnet.CutAfter, 1, 0)
		require.Len(k, k.poll(k.consumer(), 3), 3)
		require.Equal(k, 1, lost.Hits())
	})
}

// The response with a new assignment is lost. The coordinator sends it again, because the
// next heartbeat names the topics.
func TestAssignmentLost(t *testing.T) {
	eachQuick(t, func(k *kit) {
		var lost atomic.Int64
		k.edit(kmsg.ShareGroupHeartbeat, func(req kmsg.Request, resp kmsg.Response) {
			r := resp.(*kmsg.ShareGroupHeartbeatResponse)
			if req.(*kmsg.ShareGroupHeartbeatRequest).SubscribedTopicNames == nil && r.Assignment != nil && len(r.Assignment.TopicPartitions) > 0 {
				lost.Add(1)
				r.ErrorCode, r.Assignment = kerr.CoordinatorNotAvailable.Code, nil
			}
		})
		k.Topic += "-later"
		c := k.consumer()
		for ctx := k.Ctx(); c.GroupMetadata().MemberEpoch <= 0; { // it joins before there is the topic
			require.NoError(k, ctx.Err(), "it has not joined")
			k.idle(c, 2*quickInterval)
		}
		testkit.CreateTopic(k, k.raw, k.Topic, partitions, 1, nil)
		k.write("a")
		k.poll(c, 1)
		require.Positive(k, lost.Load())
	})
}

// The coordinator ignores a subscribed topic that does not exist. The consumer logs a
// warning, once.
func TestTopicThatDoesNotExist(t *testing.T) {
	each(t, func(k *kit) {
		log := new(testkit.Log)
		k.nc = k.Client(kgo.WithLogger(log))
		k.produce(3)
		missing := k.Topic + "-misspelt"
		c := k.consumer(shareconsumer.Topics(missing, k.Topic))
		k.poll(c, 3)
		const warning = "subscribed topic does not exist"
		require.Eventually(k, func() bool { return log.Count(warning) > 0 }, 30*time.Second, 5*time.Millisecond)
		require.NoError(k, c.Close(k.Ctx()))
		require.Equal(k, 1, log.Count(warning, k.group, missing))
		require.Equal(k, 1, log.Count(warning), "it is said once, and of no other topic")
	})
}

// The coordinator assigns partitions that cannot exist. The consumer reads the others.
func TestAssignedNoPartition(t *testing.T) {
	embedded(t, func(k *kit) {
		k.edit(kmsg.ShareGroupHeartbeat, func(_ kmsg.Request, resp kmsg.Response) {
			if a := resp.(*kmsg.ShareGroupHeartbeatResponse).Assignment; a != nil {
				for i := range a.TopicPartitions {
					a.TopicPartitions[i].Partitions = append(a.TopicPartitions[i].Partitions, -1, 1<<30)
				}
			}
		})
		k.produce(3)
		c := k.consumer()
		c.MarkAcks(kgo.AckAccept, k.poll(c, 3)...)
		k.flush(c)
	})
}

// A partition is revoked while it has marks. The consumer sends them separately, since a
// fetch carrying them would request the partition's records again.
func TestPartitionRevokedWithMarks(t *testing.T) {
	eachQuick(t, func(k *kit) {
		k.produce(9)
		var told results
		c := k.consumer(told.opt())
		recs := k.poll(c, 9)
		var mu sync.Mutex
		var forgotten []int32
		requested := 0
		k.onFetch(func(req *kmsg.ShareFetchRequest, _ *kmsg.ShareFetchResponse) {
			mu.Lock()
			defer mu.Unlock()
			for _, ft := range req.ForgottenTopicsData {
				forgotten = append(forgotten, ft.Partitions...)
			}
			for _, rt := range req.Topics {
				for _, rp := range rt.Partitions {
					if rp.Partition == 0 {
						requested++
					}
				}
			}
		})
		// From now on the coordinator gives partition 0 to somebody else.
		revoked := k.edit(kmsg.ShareGroupHeartbeat, func(_ kmsg.Request, resp kmsg.Response) {
			a := kmsg.NewShareGroupHeartbeatResponseAssignment()
			tp := kmsg.NewShareGroupHeartbeatResponseAssignmentTopicPartition()
			tp.TopicID, tp.Partitions = recs[0].TopicID, []int32{1, 2}
			a.TopicPartitions = append(a.TopicPartitions, tp)
			resp.(*kmsg.ShareGroupHeartbeatResponse).Assignment = &a
		})
		c.MarkAcks(kgo.AckAccept, recs...)
		require.NoError(k, revoked.WaitHits(k.Ctx(), 2)) // the first one has been taken in by then
		fetches, acks := k.rest(c, 1500*time.Millisecond)
		require.Less(k, fetches, 10, "no spin")
		require.Less(k, acks, 5, "no spin")
		require.Eventually(k, func() bool {
			all, good := told.count()
			mu.Lock()
			defer mu.Unlock()
			return all == 9 && good == 9 && len(forgotten) > 0
		}, 30*time.Second, 5*time.Millisecond, "nobody had to flush")
		mu.Lock()
		require.Equal(k, []int32{0}, forgotten)
		require.Zero(k, requested, "it does not come into the session by its acknowledgements")
		mu.Unlock()
		require.NoError(k, c.Close(context.Background()))
		k.produce(3)
		revoked.Remove()
		require.Equal(k, map[string]int{"9": 1, "10": 1, "11": 1}, values(k.poll(k.consumer(), 3)), "what was acknowledged is done")
	})
}

// SetGroupConfig returns an error if the broker rejects the settings or does not confirm
// them.
func TestSetGroupConfigFails(t *testing.T) {
	embedded(t, func(k *kit) {
		configs := map[string]string{"share.auto.offset.reset": "earliest"}
		var failed *shareconsumer.Error

		for _, nc := range []*netclient.Client{nil, new(netclient.Client)} {
			err := shareconsumer.SetGroupConfig(k.Ctx(), nc, k.group, configs)
			require.ErrorAs(k, err, &failed)
			require.Equal(k, k.group, failed.Group)
			require.ErrorContains(k, err, "the netclient is nil")
			_, err = shareconsumer.New(nc, k.group)
			require.ErrorContains(k, err, "the netclient is nil")
		}

		empty := k.edit(kmsg.IncrementalAlterConfigs, func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.IncrementalAlterConfigsResponse).Resources = nil
		})
		err := shareconsumer.SetGroupConfig(k.Ctx(), k.nc, k.group, configs)
		require.Equal(k, 1, empty.Hits())
		empty.Remove()
		require.ErrorAs(k, err, &failed)
		require.ErrorContains(k, err, "does not include the group")

		k.inject(kmsg.IncrementalAlterConfigs, faultnet.Answer, 1, kerr.InvalidConfig.Code)
		require.ErrorIs(k, shareconsumer.SetGroupConfig(k.Ctx(), k.nc, k.group, configs), kerr.InvalidConfig)
		require.NoError(k, shareconsumer.SetGroupConfig(k.Ctx(), k.nc, k.group, configs))
	})
}

func (k *kit) deleteGroup() error {
	k.Helper()
	_, err := kadm.NewClient(k.raw).DeleteGroup(k.Ctx(), k.group)
	return err
}
