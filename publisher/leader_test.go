package publisher_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txntest"
)

const widePartitions = 300

// withWideTopic runs a test with the topic "wide", whose partition p has the leader p%3.
func withWideTopic(t *testing.T, test func(*kit, *publisher.Publisher)) {
	t.Helper()
	inBubble(t, func(k *kit) {
		for partition := range int32(widePartitions) {
			require.NoError(k, k.cluster.MoveLeader("wide", partition, partition%3))
		}
		pub := k.publisher()
		k.cacheMetadata("wide")
		test(k, pub)
	}, txntest.SeedTopics(widePartitions, "wide"))
}

func wideRecord(partition int32) *kgo.Record { return &kgo.Record{Topic: "wide", Partition: partition} }

func TestLeaderOfManyPartitionsStallsOnlyTheFirstGroups(t *testing.T) {
	withWideTopic(t, func(k *kit, pub *publisher.Publisher) {
		fault := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: 1, Times: faultnet.Forever, Action: faultnet.CutBefore})
		var healthy, waiting []<-chan result
		for partition := int32(0); partition < widePartitions; partition += 3 {
			healthy = append(healthy, start(k.Ctx(), pub, wideRecord(partition)))
			waiting = append(waiting, start(k.Ctx(), pub, wideRecord(partition+1)))
			time.Sleep(40 * time.Millisecond) // the bubble's clock
		}
		afterTwoSeconds := healthy[50:]
		require.Less(k, k.requireSuccess(afterTwoSeconds...), 100*time.Millisecond)
		require.Positive(k, fault.Hits())
		fault.Remove()
		require.Less(k, k.requireSuccess(waiting...), 8*time.Second, "an acknowledgement ends the leader's quarantine")
	})
}

func TestPartitionsBelowMinISRDoNotPutTheirLeaderInQuarantine(t *testing.T) {
	withWideTopic(t, func(k *kit, pub *publisher.Publisher) {
		const healthy = 60
		k.takeBelowMinISR(3, healthy-1)
		k.inOneGroup(pub, func() {
			for partition := int32(3); partition < healthy; partition += 3 {
				start(k.Ctx(), pub, wideRecord(partition))
			}
		})
		time.Sleep(2 * time.Second) // the bubble's clock
		require.Less(k, k.requireSuccess(start(k.Ctx(), pub, wideRecord(healthy))), 100*time.Millisecond)
	})
}

func TestCallFollowsItsPartitionAwayFromALeaderInQuarantine(t *testing.T) {
	withWideTopic(t, func(k *kit, pub *publisher.Publisher) {
		const moves = 60 // the leader's partitions below this one stay with it
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: 0, Times: faultnet.Forever, Action: faultnet.CutBefore})
		for partition := int32(0); partition < moves; partition += 3 {
			start(k.Ctx(), pub, wideRecord(partition))
		}
		time.Sleep(3 * time.Second) // the bubble's clock
		call := start(k.Within(10*time.Second), pub, wideRecord(moves))
		require.NoError(k, k.cluster.MoveLeader("wide", moves, 1))
		k.requireSuccess(call)
	})
}
