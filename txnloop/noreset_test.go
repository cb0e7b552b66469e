package txnloop_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

var plainNoReset = kgo.ConsumeResetOffset(kgo.NoResetOffset())

func TestPlainNoResetOffsetStartsAtTheBeginning(t *testing.T) {
	on(t, []setup{cooperative, kip848}, 4, func(k *kit) {
		k.produce(8)
		k.process().run(k.consumerGroup(plainNoReset), k.mirror, txnloop.Members(2))
		k.finished()
	})
}

func TestChosenStartOverridesNoResetOffset(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		p := k.process().run(k.consumerGroup(startAtEnd, plainNoReset), k.mirror)
		p.awaitPartitions(1)
		require.EqualValues(k, 2, k.committed(0))
		require.Zero(k, p.Stats().Records)
	})
}

func TestOffsetBeyondTheEndRepeatsNothingUnlessAResetIsChosen(t *testing.T) {
	fromStart := kgo.NewOffset().AtStart()
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(5)
		var beyond kadm.Offsets
		beyond.AddOffset(k.in, 0, 1000, -1)
		require.NoError(k, k.admin.CommitAllOffsets(k.Context(), k.group, beyond))
		for _, opts := range [][]kgo.Opt{nil, {kgo.ConsumeStartOffset(fromStart)}} {
			p := k.process().run(k.consumerGroup(opts...), k.mirror)
			require.ErrorContains(k, p.wait(), "offset 1000 is beyond the log's end")
			require.Zero(k, p.Stats().Records)
			require.EqualValues(k, 1000, k.committed(0))
		}
		k.process().run(k.consumerGroup(kgo.ConsumeResetOffset(fromStart)), k.mirror)
		k.finished()
	})
}
