package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

func TestShareLoopProcessesAReplayedRecordOnlyOnceItsCauseIsFixed(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	require.NoError(t, shareconsumer.CreateClaimLog(k.Ctx(), k.Client(), "ktxn-claims", nil))
	require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), k.Client(), "billing", map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
	}))
	source := txnloop.ShareGroup("billing", []string{k.input})
	k.produce(k.order(0, "ann", "bad order"))
	for i := range 2 { // the second time, the handler is unchanged
		_, stopAfter := k.startLoop(source, txnloop.DeadLetterDropped())
		stopAfter(1)
		k.awaitMarkers(k.letters)
		require.Len(t, k.committed(k.letters), i+1)
		k.replay(exitOK)
	}

	ctx, stop := context.WithCancel(k.Ctx())
	defer stop()
	var handled []string
	fixed, err := txnloop.New(k.Client(), source, txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
		handled = append(handled, string(r.Value))
		stop()
		return nil
	}), txnloop.DeadLetters(k.letters), txnloop.DeadLetterDropped())
	require.NoError(t, err)
	require.NoError(t, fixed.Run(ctx))
	require.Equal(t, []string{"bad order"}, handled)
	require.Len(t, k.committed(k.letters), 2)
}
