package publisher_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txntest"
)

func TestStalledPartitionDelaysOnlyItsOwnCalls(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher(kgo.MaxBufferedRecords(50))
		restore := k.takeSickPartitionOffline()
		var neighbor <-chan result
		var waiting []<-chan result
		var values []string
		k.inOneGroup(pub, func() {
			neighbor = start(k.Ctx(), pub, record(0, "neighbor"))
			waiting, values = k.startMany(pub, sick, 200) // more than the buffer holds
		})
		require.Less(k, k.requireSuccess(neighbor), time.Second)
		for range 40 {
			time.Sleep(time.Second) // the bubble's clock
			require.Less(k, k.requireSuccess(start(k.Ctx(), pub, &kgo.Record{Topic: "other"})), 100*time.Millisecond)
		}

		r := <-start(k.Within(time.Millisecond), pub, record(0, "beside"), record(sick, "impatient"))
		requireNotCommitted(k, r.err, context.DeadlineExceeded)
		require.ErrorContains(k, r.err, `partition 3 of topic "t" has stalled`)
		require.Equal(k, time.Millisecond, r.took)
		warnings := k.log.Lines("has stalled")
		require.Len(k, warnings, 1)
		require.Contains(k, warnings[0], "topic=t partition=3")

		before := k.Requests(kmsg.EndTxn)
		k.delay(kmsg.Produce, time.Millisecond)
		restore()
		k.requireSuccess(waiting...)
		require.Less(k, k.Requests(kmsg.EndTxn)-before, 100, "the calls share transactions again")
		k.requireCommitted(append(values, "neighbor")...)
	})
}

func TestLoneCallForAStalledPartitionEndsAtItsDeadline(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher()
		k.takeSickPartitionOffline()
		r := <-start(k.Within(1900*time.Millisecond), pub, record(sick, "a"))
		requireNotCommitted(k, r.err, context.DeadlineExceeded)
		require.ErrorContains(k, r.err, `partition 3 of topic "t" has stalled`)
		require.Equal(k, 2*time.Second, r.took)
		require.Len(k, k.log.Lines("has stalled"), 1)
	})
}

// The coordinator begins no transaction for an ID whose markers are pending, as below a partition's minimum ISR.
func TestSessionOfAStalledAttemptIsNotLentBeforeItsMarkersAreWritten(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.takeSickPartitionOffline()
		resume := k.cluster.StallMarkers()
		err := pub.Publish(k.Within(time.Second), record(0, "beside"), record(sick, "a"))
		requireNotCommitted(k, err, context.DeadlineExceeded)
		time.Sleep(20 * time.Second) // the bubble's clock
		require.Equal(k, 31, pub.Pool().Stats().Idle)
		resume()
		time.Sleep(5 * time.Second) // the bubble's clock
		require.Equal(k, 32, pub.Pool().Stats().Idle)
	})
}

func TestScoutsFollowEachOtherAtGrowingIntervals(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		restore := k.takeSickPartitionOffline()
		var waiting []<-chan result
		k.inOneGroup(pub, func() { waiting, _ = k.startMany(pub, sick, 50) })
		time.Sleep(30 * time.Second) // the bubble's clock
		require.Equal(k, 4, pub.Pool().Stats().Acquired, "0, 0.5, 2.5 and 10.5 s after the stall")
		restore()
		k.requireSuccess(waiting...)
	})
}

func TestScoutsOfManyPartitionsLeaveSessionsToHealthyCalls(t *testing.T) {
	const offline = 40
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.cacheMetadata("wide")
		k.inOneGroup(pub, func() {
			for partition := range int32(offline) {
				_, err := k.cluster.TakeOffline("wide", partition)
				require.NoError(k, err)
				start(k.Ctx(), pub, &kgo.Record{Topic: "wide", Partition: partition})
			}
		})
		time.Sleep(5 * time.Second) // the bubble's clock
		require.Equal(k, 24, pub.Pool().Stats().Acquired)
		require.NoError(k, pub.Publish(k.Within(time.Second), record(0, "healthy")))
	}, txntest.SeedTopics(offline, "wide"))
}

func TestCallsForADeletedTopicFailTogether(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher()
		k.takeSickPartitionOffline()
		calls, _ := k.startMany(pub, sick, 200)
		time.Sleep(time.Second) // the bubble's clock
		_, err := kadm.NewClient(k.Kgo()).DeleteTopic(k.Ctx(), "t")
		require.NoError(k, err)
		for _, call := range calls {
			r := <-call
			requireNotCommitted(k, r.err, kerr.UnknownTopicOrPartition)
			require.Less(k, r.took, 20*time.Second)
		}
	})
}

func TestSlowClusterCausesNoAbortAndNoWarning(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		k.delay(faultnet.Any, 700*time.Millisecond)
		var attempts recordCounter
		pub, err := publisher.New(k.Client(kgo.WithLogger(&k.log), kgo.WithHooks(&attempts)), prefix)
		require.NoError(k, err)
		defer pub.Close(context.Background())
		require.NoError(k, pub.Initialize(k.Ctx()))
		var callers errgroup.Group
		for caller := range 50 {
			callers.Go(func() (err error) {
				for range 10 {
					err = errors.Join(err, pub.Publish(k.Context(), &kgo.Record{Topic: "t", Key: fmt.Append(nil, caller)}))
				}
				return err
			})
		}
		require.NoError(k, callers.Wait())
		require.EqualValues(k, 500, attempts.Load(), "no record is produced twice")
		require.Empty(k, k.log.Lines("has stalled"))
	})
}

// recordCounter is a hook that counts the records that are passed to producers.
type recordCounter struct{ atomic.Int64 }

func (c *recordCounter) OnProduceRecordBuffered(*kgo.Record) { c.Add(1) }

func TestStalledCallLeavesTheBufferToOthers(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.MaxBufferedRecords(1))
		restore := k.takeSickPartitionOffline()
		stalled := start(k.Ctx(), pub, record(sick, "stalled"))
		require.NoError(k, pub.Publish(k.Within(time.Second), record(0, "healthy")))
		restore()
		k.requireSuccess(stalled)
		k.requireCommitted("stalled", "healthy")
	})
}

func TestLongStallOfSixPartitionsLeavesScoutsToOthers(t *testing.T) {
	const offline = 6
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		for partition := range int32(offline) {
			_, err := k.cluster.TakeOffline("wide", partition)
			require.NoError(k, err)
			for range 10 {
				start(k.Ctx(), pub, &kgo.Record{Topic: "wide", Partition: partition})
			}
		}
		time.Sleep(20 * time.Second) // the bubble's clock
		restore := k.takeSickPartitionOffline()
		require.ErrorContains(k, pub.Publish(k.Within(time.Second), record(sick, "a")), "has stalled")
		restore()
		require.NoError(k, pub.Publish(k.Within(5*time.Second), record(sick, "b")))
	}, txntest.SeedTopics(offline, "wide"))
}

// takeBelowMinISR makes the partitions from first to last reject the requests that begin with them, although they have
// a leader.
func (k *kit) takeBelowMinISR(first, last int32) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{
		Key: int16(kmsg.Produce), Node: faultnet.Any, Times: faultnet.Forever,
		Action: faultnet.Answer, Code: kerr.NotEnoughReplicas.Code,
		Match: func(r faultnet.Request) bool {
			req, err := r.Decode()
			if err != nil {
				return false
			}
			partition := req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Partition
			return first <= partition && partition <= last
		},
	})
}

func TestRecordsWithoutAKeyAvoidAPartitionOnlyWhileItIsStalled(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
		// In each round, every session's partitioner would choose every partition.
		publishRound := func() (used map[int32]bool, stalled []<-chan result) {
			used = make(map[int32]bool)
			for range 32 * partitions {
				r := &kgo.Record{Topic: "t"}
				call := start(k.Within(time.Hour), pub, r)
				select {
				case ended := <-call:
					require.NoError(k, ended.err)
					used[r.Partition] = true
				case <-time.After(time.Second):
					stalled = append(stalled, call)
				}
			}
			return used, stalled
		}
		fault := k.takeBelowMinISR(sick, sick)
		used, stalled := publishRound()
		require.Len(k, used, partitions-1)
		require.Len(k, stalled, 1)

		fault.Remove()
		k.requireSuccess(stalled...)
		used, stalled = publishRound()
		require.Len(k, used, partitions)
		require.Empty(k, stalled)
	})
}

func TestRecordDeliveryTimeoutEndsTheWaitForAStalledPartition(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.RecordDeliveryTimeout(2 * time.Second))
		k.takeSickPartitionOffline()
		calls, _ := k.startMany(pub, sick, 50)
		for _, call := range calls {
			r := <-call
			requireNotCommitted(k, r.err, kgo.ErrRecordTimeout)
			require.Less(k, r.took, 3*time.Second)
		}
	})
}

func TestLoneCallsForManyStalledPartitionsCountAsScouts(t *testing.T) {
	const offline = 40
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		for partition := range int32(offline) {
			_, err := k.cluster.TakeOffline("wide", partition)
			require.NoError(k, err)
			start(k.Ctx(), pub, wideRecord(partition))
			time.Sleep(time.Second) // the bubble's clock
		}
		require.NoError(k, pub.Publish(k.Within(time.Second), record(0, "healthy")))
	}, txntest.SeedTopics(offline, "wide"))
}
