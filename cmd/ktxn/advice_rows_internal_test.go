package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// TestLaterTransactionOfAnOlderClientStaysOpen passes the text instead.
func TestRowOfIDAndEpochCommitsAnOlderClientsLaterTransaction(t *testing.T) {
	k := embeddedTxnKit(t)
	old := k.Kgo(kgo.TransactionalID("old"), kgo.TransactionTimeout(5*time.Minute), kgo.MaxVersions(kversion.V3_7_0()))
	open := func(value string) {
		require.NoError(t, old.BeginTransaction())
		require.NoError(t, old.ProduceSync(k.Ctx(), &kgo.Record{Topic: k.Topic, Key: []byte("k"), Value: []byte(value)}).FirstErr())
	}
	open("first")
	row := txnTriple(k.describe("old").Prepared)
	require.NoError(t, old.EndTransaction(k.Ctx(), kgo.TryCommit))
	open("half written")
	require.Equal(t, []endResult{resultCommitted}, k.results(exitOK, row, "commit"))
	require.Equal(t, []string{"first", "half written"}, testkit.Values(k.Committed()))
}

func TestWriterThatAnAbortCouldNotFenceMustBeStopped(t *testing.T) {
	for name, want := range map[string][]string{"stopped": nil, "running": {"second half"}} {
		t.Run(name, func(t *testing.T) {
			k := embeddedTxnKit(t, txntest.AbortWithoutEpochBump())
			w := k.writer("denied").open("first half")
			k.embedded.Inject(txntest.Fault{
				Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Skip: 1, Action: txntest.Answer, Code: kerr.TransactionalIDAuthorizationFailed.Code,
			})
			require.Equal(t, []endResult{resultUnknown}, k.results(exitUnknown, "", "abort", w.id, "--yes"))
			if name == "stopped" {
				_ = w.Close(k.Ctx()) // it may report that its transaction has ended
			} else {
				require.NoError(t, w.write(1, "second half"))
				require.NoError(t, w.Commit(k.Ctx()))
			}
			require.ElementsMatch(t, want, testkit.Values(k.Committed()))
		})
	}
}

// The real predecessor has left no letters.
func TestReassignWithoutFromTakesTheLettersOfAStoppedService(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	nightly, green := k.strand("of the nightly job")
	k.requireAgain(0, green, "--from", k.replayReader("billing", k.input))
	k.requireAgain(1, green)
	require.Equal(t, []string{"of the nightly job for " + nightly, "of the nightly job for " + green}, k.replayedTags(k.input))
}

// The copy has the later timestamp and offset, so the handler needs a version in the record itself.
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
