package txnloop_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

const impliedEndRemedy = "kgo.NoResetOffset().AtStart()"

var plainNoReset = kgo.ConsumeResetOffset(kgo.NoResetOffset())

func TestPlainNoResetOffsetStartsAtTheEndAndWarnsOnce(t *testing.T) {
	on(t, []setup{cooperative, kip848}, 4, func(k *kit) {
		k.produce(8)
		p := k.process().run(k.consumerGroup(plainNoReset), k.mirror, txnloop.Members(2))
		p.awaitPartitions(4)
		require.EqualValues(k, 2, k.committed(0))
		require.Len(k, p.said(impliedEndRemedy), 1)

		k.pass(2 * time.Minute) // the loop's limit on repeated warnings has expired by then
		_, err := k.admin.CreatePartitions(k.Context(), 1, k.in)
		require.NoError(k, err)
		p.awaitPartitions(5)
		require.Len(k, p.said(impliedEndRemedy), 1)
	})
}

func TestChosenStartCausesNoWarningAboutNoResetOffset(t *testing.T) {
	type wrapped struct{ kgo.Opt }
	adjust := func(_ context.Context, offsets map[string]map[int32]kgo.Offset) (map[string]map[int32]kgo.Offset, error) {
		for _, partitions := range offsets {
			partitions[0] = kgo.NewOffset().At(1)
		}
		return offsets, nil
	}
	seek := func(_ context.Context, cl *kgo.Client, assigned map[string][]int32) {
		for topic := range assigned {
			cl.SetOffsets(map[string]map[int32]kgo.EpochOffset{topic: {0: {Epoch: -1, Offset: 1}}})
		}
	}
	noResetAtEnd := kgo.ConsumeStartOffset(kgo.NoResetOffset().AtEnd())
	for name, opts := range map[string][]kgo.Opt{
		"reset at the start":     {kgo.ConsumeResetOffset(kgo.NoResetOffset().AtStart())},
		"reset before the end":   {kgo.ConsumeResetOffset(kgo.NoResetOffset().AtEnd().Relative(-1))},
		"reset to the end":       {kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd())},
		"start at the start":     {plainNoReset, kgo.ConsumeStartOffset(kgo.NewOffset().AtStart())},
		"start at the end":       {startAtEnd, plainNoReset},
		"start equals the reset": {noResetAtEnd, plainNoReset},
		"start without a reset":  {noResetAtEnd},
		"wrapped start":          {wrapped{noResetAtEnd}, plainNoReset},
		"adjusted offsets":       {plainNoReset, kgo.AdjustFetchOffsetsFn(adjust)},
		"offsets set":            {plainNoReset, kgo.OnPartitionsAssigned(seek)},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.produce(2)
				p := k.process().run(k.consumerGroup(opts...), k.mirror)
				p.awaitPartitions(1)
				require.Empty(k, p.said(impliedEndRemedy))
			})
		})
	}
}

func TestGroupWithOffsetsCausesNoWarningAboutNoResetOffset(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		first := k.run(k.mirror)
		first.awaitPartitions(1)
		require.NoError(k, first.stop())
		k.produce(2)
		second := k.process().run(k.consumerGroup(plainNoReset), k.mirror)
		k.finished()
		require.Empty(k, second.said(impliedEndRemedy))
	})
}
