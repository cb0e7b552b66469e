package txnloop_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnloop"
)

func (p *process) runPastGaps(bad func(int) bool) *process {
	return p.run(p.k.source(), retriable(p.k.failing(bad)), txnloop.Concurrency(8), txnloop.CommitPastGaps())
}

// stored returns what the group has committed for partition 0.
func (k *kit) stored() kadm.Offset {
	k.Helper()
	offsets, err := k.admin.FetchOffsets(kadm.RequireStable(k.Context()), k.group)
	require.NoError(k, err)
	o, _ := offsets.Lookup(k.in, 0)
	return o.Offset
}

// leaveGaps commits the offsets 0 to 9, except for 2 and 7, which have the same key.
func (k *kit) leaveGaps() {
	k.Helper()
	k.keys = 5
	k.produce(10)
	p := k.process().runPastGaps(oneOf(2))
	p.awaitRecords(8)
	require.NoError(k, p.stop())
	k.eventually("the gaps are stored", func() bool { o := k.stored(); return o.At == 2 && o.Metadata != "" })
}

// closedGaps waits until everything is committed, and expects each number that is not lost once.
func (k *kit) closedGaps(lost ...int) {
	k.Helper()
	k.eventually("the offset is at the end", func() bool { return k.stored().At == int64(k.sent) })
	require.Empty(k, k.stored().Metadata)
	var got []int
	k.eventually("the output is visible", func() bool { got = append(k.read(k.out), lost...); return len(got) >= k.sent })
	require.Len(k, got, k.sent)
	require.Len(k, slices.Compact(slices.Sorted(slices.Values(got))), k.sent)
}

func TestNextOwnerProcessesOnlyTheGaps(t *testing.T) {
	on(t, groups, 1, func(k *kit) {
		k.leaveGaps()
		var calls callLog
		var seen atomic.Value
		k.process().run(k.consumerGroup(kgo.OnOffsetsFetched(func(_ context.Context, _ *kgo.Client, resp *kmsg.OffsetFetchResponse) error {
			seen.Store(*resp.Groups[0].Topics[0].Partitions[0].Metadata)
			return nil
		})), calls.wrap(k.mirror))
		k.closedGaps()
		require.Equal(k, []int{2, 7}, calls.all())
		require.Contains(k, seen.Load(), ";gaps=")
	})
}
