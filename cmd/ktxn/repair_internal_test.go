package main

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txntest"
)

// repairFirst returns the arguments that repair the first transaction of partition 0.
func repairFirst(flags ...string) []string {
	return append([]string{"repair", "out", "--partition", "0", "--offset", "0"}, flags...)
}

func TestRepairWritesTheOutcomeThatTheEvidenceShows(t *testing.T) {
	t.Parallel()
	const byCoordinator, bySibling = "the coordinator has", "marker in out partition 1 at offset 1"
	for name, c := range map[string]struct {
		evidence string
		cause    hanging.Cause
		lose     func(*hangKit, kgo.TransactionEndTry)
	}{
		"the last transaction": {byCoordinator, hanging.LostMarker, func(k *hangKit, how kgo.TransactionEndTry) { k.lose(k.writer("id"), how) }},
		"initialized since": {bySibling, hanging.LostMarker, func(k *hangKit, how kgo.TransactionEndTry) {
			k.lose(k.writer("id"), how, 1)
			k.writer("id")
		}},
		"the next has the opposite outcome": {bySibling, hanging.LostMarker, func(k *hangKit, how kgo.TransactionEndTry) {
			w := k.writer("id")
			k.lose(w, how, 1)
			k.begin(w, "next", 1, 2)
			k.markWithNextEpoch(w, !how, 1, 2)
			k.end(w, !how)
		}},
		"the other partition was written much earlier": {bySibling, hanging.LostMarker, func(k *hangKit, how kgo.TransactionEndTry) {
			w := k.writer("id")
			k.stamp = time.Now().Add(-2 * time.Minute)
			k.begin(w, "lost", 1)
			require.NoError(k.t, w.ProduceSync(k.t.Context(), &kgo.Record{Topic: "out", Value: []byte("lost"), Timestamp: k.stamp.Add(time.Minute)}).FirstErr())
			k.markWithNextEpoch(w, how, 1)
			k.endWithoutMarker(w, how)
			k.writer("id")
		}},
		"the next is open elsewhere": {bySibling, hanging.LostMarker, func(k *hangKit, how kgo.TransactionEndTry) {
			w := k.writer("id")
			k.lose(w, how, 1)
			k.begin(w, "next", 2)
		}},
		"the producer ID is exhausted": {bySibling, hanging.Orphaned, func(k *hangKit, how kgo.TransactionEndTry) {
			k.lose(k.writer("id"), how, 1)
			require.NoError(k.t, k.fake.SetEpoch("id", math.MaxInt16-1))
			k.writer("id")
		}},
	} {
		for _, outcome := range []hanging.Outcome{hanging.Commit, hanging.Abort} {
			t.Run(name+"/"+string(outcome), func(t *testing.T) {
				k := embeddedHangKit(t)
				c.lose(k, outcome == hanging.Commit)
				f := k.finding("--older-than", "1h")
				require.Equal(t, c.cause, f.Cause)
				require.Contains(t, f.Evidence, c.evidence)
				if outcome == hanging.Commit {
					require.Equal(t, outcome, f.Outcome)
					require.Contains(t, k.expect(t, exitFailed, repairFirst("--abort", "--yes")...).stdout, "--abort contradicts the evidence")
					require.Equal(t, []string{f.Fix}, f.commands())
					require.Contains(t, k.expect(t, exitFound, "hanging").stdout, "  fix      write the missing marker:\n    "+f.Fix+"\n")
				} else {
					require.Contains(t, k.expect(t, exitUnknown, "repair", "--yes").stdout, "probably aborted")
				}
				require.Zero(t, k.markersSent())

				require.Contains(t, k.paste(exitOK, f.commands()[0]).stderr, "Verified")
				require.Contains(t, k.paste(exitOK, f.commands()[0]).stderr, "Nothing to repair")
				require.Equal(t, 1, k.markersSent())
				require.ElementsMatch(t, map[hanging.Outcome][]string{hanging.Commit: {"lost"}}[outcome], k.visible(0))
			})
		}
	}
}

// In a compacted topic, a leader can find no offset for a time although it has later records.
func TestEvidenceIsFoundIfTheLeadersLookupByTimeFindsNothing(t *testing.T) {
	t.Parallel()
	k := embeddedHangKit(t)
	k.stamp = time.Now()
	k.lose(k.writer("id"), kgo.TryCommit, 1)
	k.writer("id")
	net := faultnet.New()
	t.Cleanup(net.Close)
	lookups := net.Inject(faultnet.TimeLookupsFindNothing())
	found := k.runWith(nil, []kgo.Opt{kgo.Dialer(net.Dial)}, "hanging", "--older-than", "1h")
	require.Positive(t, lookups.Hits())
	require.Contains(t, found.stdout, "the commit marker in out partition 1")
}

// Where the coordinator has an outcome, it is another transaction's.
func TestRepairDoesNotGuess(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		version  int16
		evidence string
		lose     func(*hangKit)
	}{
		"initialized since": {2, "no marker of it was found", func(k *hangKit) {
			k.lose(k.writer("id"), kgo.TryCommit)
			k.writer("id")
		}},
		"a later transaction": {2, "no marker of it was found", func(k *hangKit) {
			w := k.writer("id")
			k.lose(w, kgo.TryCommit)
			k.begin(w, "next", 1)
			k.end(w, kgo.TryAbort)
		}},
		"the other partition has been without a leader too": {2, "no marker of it was found", func(k *hangKit) {
			w := k.writer("id")
			k.begin(w, "lost", 0, 1)
			restore, err := k.fake.TakeOffline("out", 1)
			require.NoError(k.t, err)
			restore()
			k.markWithNextEpoch(w, kgo.TryAbort, 1)
			k.endWithoutMarker(w, kgo.TryCommit)
			k.writer("id")
		}},
		"an older client's successor commits much later, in another topic": {2, "timestamp is older", func(k *hangKit) {
			k.stamp = time.Now().Add(-time.Minute)
			k.lose(k.writer("id", beforeTV2()), kgo.TryAbort)
			w := k.writer("id", beforeTV2())
			k.begin(w, "")
			require.NoError(k.t, w.ProduceSync(k.t.Context(), &kgo.Record{Topic: "other"}).FirstErr())
			k.end(w, kgo.TryCommit)
		}},
		"two lost markers": {2, "several transactions", func(k *hangKit) {
			w := k.writer("id")
			k.lose(w, kgo.TryCommit)
			k.lose(w, kgo.TryAbort)
		}},
		"TV0, and the next times out": {0, "before transaction version 2", func(k *hangKit) {
			w := k.writer("id")
			k.lose(w, kgo.TryCommit)
			k.begin(w, "next", 1)
			k.fake.Advance(time.Hour)
		}},
		"an older client's successor commits": {2, "may not bump its epoch", func(k *hangKit) {
			k.lose(k.writer("id", beforeTV2()), kgo.TryAbort)
			w := k.writer("id", beforeTV2())
			k.begin(w, "next", 1)
			k.end(w, kgo.TryCommit)
		}},
		"an older client's successor commits, and loses its marker too": {2, "records with the next epoch", func(k *hangKit) {
			k.lose(k.writer("id", beforeTV2()), kgo.TryAbort)
			w := k.writer("id", beforeTV2())
			k.begin(w, "")
			require.NoError(k.t, w.ProduceSync(k.t.Context(), &kgo.Record{Topic: "other"}).FirstErr())
			restore, err := k.fake.TakeOffline("other", 0)
			require.NoError(k.t, err)
			k.end(w, kgo.TryCommit)
			restore()
		}},
		"an older client's next times out": {2, "may not bump its epoch", func(k *hangKit) {
			w := k.writer("id", beforeTV2())
			k.begin(w, "lost", 0, 1)
			k.endWithoutMarker(w, kgo.TryCommit)
			k.begin(w, "next", 2)
			k.markWithNextEpoch(w, kgo.TryAbort, 2)
			k.fake.Advance(time.Hour)
		}},
		"an older client's next times out, and began much later": {2, "later timestamps", func(k *hangKit) {
			w := k.writer("id", beforeTV2())
			k.stamp = time.Now().Add(-time.Minute)
			k.lose(w, kgo.TryCommit)
			k.stamp = time.Now()
			k.begin(w, "next", 2)
			k.markWithNextEpoch(w, kgo.TryAbort, 2)
			k.fake.Advance(time.Hour)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			k := embeddedHangKit(t, txntest.TransactionVersion(c.version), txntest.SeedTopics(1, "other"))
			c.lose(k)
			f := k.finding("out")
			require.Empty(t, f.Outcome)
			require.Contains(t, f.Evidence, c.evidence)
			require.NotRegexp(t, `(?m)^  fix|^(\S|  \S| {11}).*ktxn `, k.expect(t, exitFound, "hanging", "out").stdout)
			require.Contains(t, k.expect(t, exitUnknown, "repair", "out", "--yes").stderr, f.commands()[1])
			require.Zero(t, k.markersSent())

			k.paste(exitOK, k.choice(f, hanging.Commit))
			require.Contains(t, k.visible(0), "lost")
		})
	}
}

// The traces are those of a TV2 transaction that was aborted.
func TestRepairKeepsAnOlderClientsCommitWhoseSuccessorTimedOut(t *testing.T) {
	k := embeddedHangKit(t)
	w := k.writer("id", beforeTV2())
	k.lose(w, kgo.TryCommit)
	k.begin(w, "next", 2)
	k.markWithNextEpoch(w, kgo.TryAbort, 2)
	k.fake.Advance(time.Hour)
	k.expect(t, exitUnknown, "repair", "--yes")
	require.Zero(t, k.markersSent())
	k.expect(t, exitOK, repairFirst("--commit", "--yes")...)
	require.Equal(t, []string{"lost"}, k.visible(0))
}

func TestRepairProvesNoCommitByAnIncompleteSearch(t *testing.T) {
	t.Parallel()
	k := embeddedHangKit(t)
	k.lose(k.writer("id", beforeTV2()), kgo.TryAbort)
	w := k.writer("id", beforeTV2())
	k.begin(w, "next", 1)
	k.end(w, kgo.TryCommit)
	restore, err := k.fake.TakeOffline("out", 1)
	require.NoError(t, err)
	defer restore()
	require.Contains(t, k.expect(t, exitUnknown, repairFirst("--yes")...).stdout, "is incomplete")
	require.Zero(t, k.markersSent())
}

func TestHangingWarnsOfAnEarlierTransactionWithTheSameEpoch(t *testing.T) {
	k := embeddedHangKit(t, txntest.TransactionVersion(0))
	k.stamp = time.Now().Add(-time.Hour)
	w := k.writer("id")
	k.lose(w, kgo.TryCommit)
	k.begin(w, "next", 0)
	f := k.finding("--older-than", "0")
	require.Contains(t, f.Detail, "an abort would discard those records too")
	require.Contains(t, f.Choices[0].Condition, "the earlier records")
}

// docs/reference/command-hanging.md advises finding out the outcome of both transactions first.
func TestEndingAnOpenTransactionAlsoDecidesAnEarlierOneWithoutAMarker(t *testing.T) {
	for outcome, want := range map[hanging.Outcome][]string{hanging.Commit: {"lost", "open"}, hanging.Abort: nil} {
		t.Run(string(outcome), func(t *testing.T) {
			k := embeddedHangKit(t)
			w := k.writer("id")
			k.lose(w, outcome == hanging.Abort) // the earlier transaction has the opposite outcome
			k.begin(w, "open", 0)
			f := k.finding("--older-than", "0")
			require.Contains(t, f.Detail, "an earlier transaction")
			k.paste(exitOK, k.choice(f, outcome))
			k.expect(t, exitOK, "hanging", "--older-than", "0")
			require.ElementsMatch(t, want, k.visible(0))
		})
	}
}

func TestRepairRejectsAnOutcomeWhileTheEvidenceIsUnreadable(t *testing.T) {
	k := embeddedHangKit(t)
	k.lose(k.writer("id"), kgo.TryCommit)
	failing := k.fake.Inject(txntest.Fault{Key: int16(kmsg.Fetch), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.KafkaStorageError.Code})
	require.Contains(t, k.expect(t, exitFailed, repairFirst("--abort", "--yes")...).stdout, "cannot read the evidence")
	require.Equal(t, 1, failing.Hits())
	require.Zero(t, k.markersSent())
}

func TestRepairChangesNothingWithoutConsent(t *testing.T) {
	k := embeddedHangKit(t)
	k.lose(k.writer("id"), kgo.TryCommit)
	rows := decodeLines[repairRow](t, k.expect(t, exitOK, "repair", "--dry-run", "--yes", "-o", "json").stdout)
	require.Len(t, rows, 1)
	require.Equal(t, repairPlanned, rows[0].Result)
	require.Equal(t, hanging.Commit, rows[0].Outcome)
	k.stdin = "n\n"
	require.Contains(t, k.expect(t, exitFailed, "repair").stderr, "commit out partition 0 at offset 0")
	k.expect(t, exitFound, "repair", "out", "--partition", "0", "--offset", "1", "--commit", "--yes")
	k.expect(t, exitOK, "repair", "out", "--partition", "1", "--yes")
	require.Zero(t, k.markersSent())
}

func TestRepairRechecksAfterThePrompt(t *testing.T) {
	t.Parallel()
	t.Run("the next transaction is open in the partition", func(t *testing.T) {
		k := embeddedHangKit(t)
		w := k.writer("id")
		k.lose(w, kgo.TryAbort)
		r := k.whilePrompted(func() { k.begin(w, "next", 0) }, repairFirst("--abort")...)
		require.Equal(t, exitFailed, r.code)
		require.Contains(t, r.stdout, "nothing was written: its coordinator still has it open")
		require.Zero(t, k.markersSent())
		require.Contains(t, k.finding("--older-than", "0").Detail, "will also decide the records of an earlier transaction")
	})
	t.Run("the next transaction has lost its marker too", func(t *testing.T) {
		k := embeddedHangKit(t)
		w := k.writer("id")
		k.lose(w, kgo.TryAbort)
		require.Contains(t, k.whilePrompted(func() { k.lose(w, kgo.TryCommit) }, repairFirst("--abort")...).stdout, "has written to the partition again")
		require.Zero(t, k.markersSent())
	})
	t.Run("another operator was faster", func(t *testing.T) {
		k := embeddedHangKit(t)
		w := k.writer("id")
		k.lose(w, kgo.TryAbort)
		r := k.whilePrompted(func() {
			k.expect(t, exitOK, repairFirst("--abort", "--yes")...)
			k.begin(w, "next", 0)
		}, repairFirst("--abort")...)
		require.Contains(t, r.stdout, repairEnded)
		require.Equal(t, 1, k.markersSent())
		k.end(w, kgo.TryCommit)
		require.Equal(t, []string{"next"}, k.visible(0))
	})
}

func TestRepairNeedsAStoppedProducerBeforeTV2(t *testing.T) {
	k := embeddedHangKit(t, txntest.TransactionVersion(0))
	w := k.writer("id")
	k.lose(w, kgo.TryCommit)
	require.Contains(t, k.expect(t, exitFailed, repairFirst("--commit", "--yes")...).stdout, "add --producer-stopped")

	stopped := repairFirst("--commit", "--producer-stopped")
	require.Contains(t, k.whilePrompted(func() { k.begin(w, "next", 1) }, stopped...).stdout, "has another transaction with the same epoch")
	k.end(w, kgo.TryAbort)
	require.Contains(t, k.whilePrompted(func() {
		k.fake.Advance(time.Second) // the start time tells the transactions apart
		k.begin(w, "next", 1)
		k.end(w, kgo.TryAbort)
	}, stopped...).stdout, "the producer is not stopped")
	require.Zero(t, k.markersSent())

	k.paste(exitOK, k.choice(k.finding(), hanging.Commit))
	require.Equal(t, []string{"lost"}, k.visible(0))
}

func TestRepairSaysWhetherAFailedMarkerMayBeWritten(t *testing.T) {
	k := embeddedHangKit(t)
	k.lose(k.writer("id"), kgo.TryCommit)
	for _, c := range []struct {
		fault txntest.Fault
		want  string
	}{
		{txntest.Fault{Action: txntest.Answer, Code: kerr.ClusterAuthorizationFailed.Code}, "nothing was written: missing ALTER ACL on the cluster"},
		{txntest.Fault{Action: txntest.Answer, Code: kerr.InvalidProducerEpoch.Code}, "nothing was written: the producer"},
		{txntest.Fault{Action: txntest.Answer}, "still open"},
		{txntest.Fault{Action: txntest.CutAfter}, "may have been written"},
	} {
		c.fault.Key, c.fault.Node = int16(kmsg.WriteTxnMarkers), txntest.AnyNode
		injected := k.fake.Inject(c.fault)
		require.Contains(t, k.expect(t, exitFailed, "repair", "--yes").stdout, c.want)
		require.Equal(t, 1, injected.Hits())
	}
	require.Contains(t, k.expect(t, exitOK, "repair", "--yes").stderr, "Nothing to repair")
	require.Equal(t, []string{"lost"}, k.visible(0))
}

func TestRepairReportsThatAnotherTransactionHoldsThePartition(t *testing.T) {
	k := embeddedHangKit(t)
	k.lose(k.writer("first"), kgo.TryCommit)
	k.lose(k.writer("second"), kgo.TryCommit)
	require.Contains(t, k.expect(t, exitFound, repairFirst("--yes")...).stderr, "Still held: out partition 0 at offset 2")
	k.expect(t, exitOK, "repair", "--yes")
	require.Equal(t, []string{"lost", "lost"}, k.visible(0))
}
