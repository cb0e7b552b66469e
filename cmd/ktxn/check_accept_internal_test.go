package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/check"
	"github.com/ktxn/ktxn/state"
)

func TestAcceptOffsetsCanBeRemovedOnceCheckShowsEveryPartitionAsOK(t *testing.T) {
	t.Parallel()
	k := embeddedTableKit(t)
	k.process("aba", "cc")
	require.NoError(t, k.client(kgo.RecordPartitioner(kgo.ManualPartitioner())).ProduceSync(t.Context(), &kgo.Record{Topic: k.input, Partition: 1}).FirstErr())
	k.reset("orders,1,3") // skips that record
	k.examine(exitFound)

	strict := k.table
	k.table = state.NewTable(k.topic, state.JSON[int](), state.AcceptOffsets())
	k.process("a", "c")
	require.Subset(t, k.examine(exitOK).with(check.OK), []string{"changelog log partition 0", "changelog log partition 1"})
	k.table = strict
	k.process("a", "c")
}
