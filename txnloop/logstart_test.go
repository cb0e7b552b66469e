package txnloop_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

func (k *kit) groupThatResetsTo(reset kgo.Offset) txnloop.Source {
	return k.consumerGroup(kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(reset))
}

func listsLogStart(req kmsg.Request) bool {
	return req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp == request.Earliest
}

func TestDeletedGapDoesNotSkipLiveRecords(t *testing.T) {
	for name, c := range map[string]struct {
		logStart               int64
		lost                   []int
		lookupFails, hasNewOne bool
	}{
		"the log starts within the list":        {logStart: 5, lost: []int{2}},
		"the log starts where the list ends":    {logStart: 10, lost: []int{2, 7}},
		"the health check notices the deletion": {logStart: 5, lost: []int{2}, lookupFails: true},
		"a new record shows the deletion":       {logStart: 5, lost: []int{2}, lookupFails: true, hasNewOne: true},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative, kip848}, 1, func(k *kit) {
				k.leaveGaps()
				k.produce(3)
				k.deleteRecordsBefore(c.logStart)
				p := k.process()
				failed := p.net.Inject(faultnet.Fault{
					Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.UnknownServerError.Code,
					Match: func(r faultnet.Request) bool {
						req, _ := r.Decode()
						return c.lookupFails && listsLogStart(req)
					},
				})
				p.run(k.groupThatResetsTo(kgo.NewOffset().AtEnd()), k.mirror).awaitPartitions(1)
				k.pass(2 * time.Second)
				wasPrompt := len(p.failed("reset offset")) > 0
				if c.hasNewOne {
					k.produce(1)
				}
				k.closedGaps(c.lost...)
				require.Equal(k, c.lookupFails, failed.Hits() > 0)
				require.Equal(k, !c.lookupFails, wasPrompt)
				require.Len(k, p.failed("reset offset"), 1)
				require.ErrorContains(k, p.failed("reset offset")[0].Err, "offsets 2 to ")
				require.NotContains(k, p.failed("reset offset")[0].Err.Error(), "continues")
			})
		})
	}
}

// The loop drops the records behind a failing one to free its buffer, and seeks back to them.
func TestDeletionAfterARewindDoesNotSkipLiveRecords(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(300)
		var isFixed atomic.Bool
		p := k.process().run(k.groupThatResetsTo(kgo.NewOffset().AtEnd()),
			retriable(k.failing(func(int) bool { return !isFixed.Load() })), txnloop.MaxBufferedBytes(20_000))
		p.awaitFailure("handle")
		k.pass(5 * time.Second)
		k.deleteRecordsBefore(200)
		isFixed.Store(true)
		k.eventually("the offset is at the end", func() bool { return k.committed(0) == 300 })
		require.Subset(k, k.read(k.out), []int{200, 299})
	})
}

func TestResetOffsetAppliesIfTheLogStartsAfterTheList(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.leaveGaps()
		k.produce(5)
		k.deleteRecordsBefore(12)
		var calls callLog
		p := k.process().run(k.groupThatResetsTo(kgo.NewOffset().AtEnd()), calls.wrap(k.mirror))
		err := p.awaitFailure("reset offset").Err
		require.ErrorContains(k, err, "offsets 2 to 11 were deleted")
		require.ErrorContains(k, err, "continues at offset 15")
		k.produce(1)
		p.awaitRecords(1)
		require.Equal(k, []int{15}, calls.all())
	})
}

func TestNoResetOffsetEndsRunAtADeletedGap(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.leaveGaps()
		k.deleteRecordsBefore(5)
		require.ErrorIs(k, k.process().run(k.groupThatResetsTo(kgo.NoResetOffset()), k.mirror).wait(), kerr.OffsetOutOfRange)
		require.EqualValues(k, 2, k.committed(0))
	})
}

// Retention has deleted the offsets 2 to 5, and the broker finds no offset for a time, as in a compacted topic.
// docs/reference/txnloop.md advises against such a reset offset for a compacted topic.
func TestResetOffsetByTimeSkipsRecordsIfTheLookupFindsNothing(t *testing.T) {
	followedAndIgnored(t, cooperative, 1, func(k *kit, isFollowed bool) {
		var opts []kgo.Opt
		if !isFollowed {
			opts = append(opts, kgo.ConsumeResetOffset(kgo.NewOffset().AfterMilli(time.Now().Add(-time.Hour).UnixMilli())))
		}
		k.loseRecords(6)
		p := k.process()
		lookups := p.net.Inject(faultnet.TimeLookupsFindNothing())
		p.run(k.consumerGroup(opts...), k.mirror)
		k.pass(20 * time.Second)
		if isFollowed {
			require.Equal(k, []int{0, 1, 6, 7, 8, 9}, k.read(k.out))
			return
		}
		require.Positive(k, lookups.Hits())
		require.Equal(k, []int{0, 1}, k.read(k.out))
	})
}
