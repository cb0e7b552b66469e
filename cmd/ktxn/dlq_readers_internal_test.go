package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

// docs/runbooks.md advises fixing the cause before a replay.
func TestReplayedRecordIsProcessedOnlyOnceItsCauseIsFixed(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.produce(k.order(0, "ann", "bad order"))
	require.Equal(t, 1, k.failuresOf("billing", 1))
	k.replay(exitOK)
	require.Equal(t, 1, k.failuresOf("billing", 1), "the handler is unchanged")

	k.replay(exitOK)
	ctx, stop := context.WithCancel(k.Ctx())
	defer stop()
	var handled []string
	fixed, err := txnloop.New(k.Client(), txnloop.ConsumerGroup("billing", []string{k.input}),
		txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			handled = append(handled, string(r.Value))
			stop()
			return nil
		}), txnloop.DeadLetters(k.letters))
	require.NoError(t, err)
	require.NoError(t, fixed.Run(ctx))
	require.Equal(t, []string{"bad order"}, handled)
	require.Len(t, k.committed(k.letters), 2)
}

// docs/share-groups.md advises fixing the cause before a replay.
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
		_, stopAfter := k.startLoop(source)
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
	}), txnloop.DeadLetters(k.letters))
	require.NoError(t, err)
	require.NoError(t, fixed.Run(ctx))
	require.Equal(t, []string{"bad order"}, handled)
	require.Len(t, k.committed(k.letters), 2)
}

// docs/command.md warns that other clients process a replayed record again.
func TestReplayedRecordReachesOtherClientsAfterNewerRecordsOfItsKey(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.produce(k.order(0, "ann", "bad older"), k.order(0, "ann", "newer"))
	require.Equal(t, 1, k.failuresOf("billing", 2))
	k.catchUp("shipping")
	k.replayAfterDryRun(exitOK, "also read by shipping")
	require.Zero(t, k.failuresOf("shipping", 1), "a loop skips the copy")

	other := k.Kgo(kgo.ConsumeTopics(k.input), kgo.ConsumerGroup("audit"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	var got []string
	for len(got) < 3 {
		fetches := other.PollFetches(k.Ctx())
		require.NoError(t, fetches.Err())
		got = append(got, testkit.Values(fetches.Records())...)
	}
	require.Equal(t, []string{"bad older", "newer", "bad older"}, got)
}

// docs/command.md warns that a replayed record must not overwrite newer state. The copy has the later timestamp and
// offset, so the handler needs a version in the record itself.
func TestHandlerNeedsAVersionToKeepAReplayFromOverwritingNewerState(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	older, newer := k.order(0, "ann", "version 1"), k.order(0, "ann", "version 2")
	older.Timestamp, newer.Timestamp = time.Now().Add(-2*time.Minute), time.Now().Add(-time.Minute)
	k.produce(older, newer)
	k.produceLettersOf("billing", older)
	k.replay(exitOK)

	ctx, stop := context.WithCancel(k.Ctx())
	defer stop()
	var byVersion string
	byTimestamp := new(kgo.Record)
	loop, err := txnloop.New(k.Client(), txnloop.ConsumerGroup("billing", []string{k.input}),
		txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			byVersion = max(byVersion, string(r.Value))
			if r.Timestamp.After(byTimestamp.Timestamp) {
				byTimestamp = r
			}
			if r.Offset == 2 {
				stop()
			}
			return nil
		}))
	require.NoError(t, err)
	require.NoError(t, loop.Run(ctx))
	require.Equal(t, "version 1", string(byTimestamp.Value))
	require.Equal(t, "version 2", byVersion)
}
