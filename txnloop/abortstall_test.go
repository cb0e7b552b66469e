package txnloop_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

func ignoreRecords(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil }

func TestStatusReportsAStallBehindAbortedRecords(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.produce(10)
		p := k.run(ignoreRecords)
		p.awaitRecords(10)
		k.produceInTransaction(2000, kgo.TryAbort)
		k.produce(10)
		k.pass(time.Minute)
		require.ErrorContains(k, p.Status().Err, "ktxn unstall")
	})
}

func TestLoopSkipsTheAbortedBatchThatTheStartOffsetCuts(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.produceInTransaction(1500, kgo.TryAbort)
		k.moveGroupTo(41)
		k.produce(200)
		p := k.run(ignoreRecords)
		k.pass(45 * time.Second)
		require.EqualValues(k, 200, p.Stats().Records)
		require.NoError(k, p.Status().Err)
		require.Len(k, p.said("skipping the batch"), 1)
	})
}
