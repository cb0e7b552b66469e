package main

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

func TestAbortPromptsAndSparesOtherIDs(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		one, other := k.writer("a-1").open("one"), k.writer("b").open("other")
		k.writer("a-2").open("two")
		k.writer("a-3").open("three")
		prefix := "--prefix=" + k.mark + "a-"

		require.Equal(t, slices.Repeat([]endResult{"would abort"}, 3), k.results(exitOK, "", "abort", prefix, "--dry-run"))
		require.Regexp(t, `(?s)a-1.*a-2.*a-3.*Abort these 3 .*not confirmed`, k.ktxn(exitFailed, "n\n", "abort", prefix).stderr)
		require.Equal(t, stateOngoing, k.describe(one.id).State)

		text := k.describe(one.id).Prepared.String()
		require.Equal(t, []endResult{resultAborted}, k.results(exitOK, "y\n", "abort", one.id))
		require.Equal(t, []endResult{resultAborted}, k.results(exitOK, "", "abort", text))
		require.Equal(t, []endResult{resultNotOpen, resultNotFound}, k.results(exitFailed, "", "abort", one.id, one.id+"-typo"))
		require.Equal(t, []endResult{resultAborted, resultAborted}, k.results(exitOK, "", "abort", prefix, "--yes"))
		require.Empty(t, k.results(exitOK, "", "abort", prefix))
		other.commit()
		require.Equal(t, []string{"other"}, testkit.Values(k.Committed()))
	})
}

func TestAbortedWriterCannotCommitTheRest(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		w := k.writer("a").open("first half")
		k.ktxn(exitOK, "", "abort", w.id, "--yes")
		k.AwaitMarkers()
		_ = w.write(1, "second half") // if it fails, so does the commit
		require.Error(t, w.Commit(k.Ctx()))
		require.Empty(t, k.Committed())
	})
}

func TestAbortBumpsTheEpochWhereTheAbortDoesNot(t *testing.T) {
	t.Parallel()
	k := embeddedTxnKit(t, txntest.AbortWithoutEpochBump())
	for name, fault := range map[string]txntest.Fault{
		"no fault": {}, "first response lost": {Action: txntest.CutAfter}, "second request lost": {Action: txntest.CutBefore, Skip: 1},
	} {
		w := k.writer(name).open("first half")
		hits := func() int { return 1 }
		if fault.Key, fault.Node = int16(kmsg.InitProducerID), txntest.AnyNode; name != "no fault" {
			hits = k.embedded.Inject(fault).Hits
		}
		require.Equal(t, []endResult{resultAborted}, k.results(exitOK, "", "abort", w.id, "--yes"), name)
		require.Equal(t, 1, hits(), name)
		_ = w.write(1, "second half") // if it fails, so does the commit
		require.Error(t, w.Commit(k.Ctx()), name)
	}
	require.Empty(t, k.Committed())

	id := k.writer("denied").open("first half").id
	k.embedded.Inject(txntest.Fault{
		Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Skip: 1, Action: txntest.Answer, Code: kerr.TransactionalIDAuthorizationFailed.Code,
	})
	require.Regexp(t, `unknown +a running writer may commit the rest`, k.ktxn(exitUnknown, "", "abort", id, "--yes").stdout)
}

func TestAbortSendsOneInitProducerIDToKafka(t *testing.T) {
	k := embeddedTxnKit(t, txntest.TransactionVersion(0))
	id := k.writer("a").open("one").id
	k.ktxn(exitOK, "", "abort", id, "--yes")
	require.Equal(t, 2, k.embedded.Requests(int16(kmsg.InitProducerID)), "the first is the writer's")
	require.Equal(t, "CompleteAbort", k.describe(id).State)
}

func TestFencingAbortHandlesErrors(t *testing.T) {
	t.Parallel()
	k := embeddedTxnKit(t, txntest.TransactionVersion(0))
	id := k.writer("a").open("one").id
	fail := func(err *kerr.Error) *txntest.Injection {
		return k.embedded.Inject(txntest.Fault{Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Action: txntest.Answer, Code: err.Code})
	}
	fail(kerr.TransactionalIDAuthorizationFailed)
	require.Regexp(t, `not tried +missing WRITE ACL`, k.ktxn(exitFailed, "", "abort", id, "--yes").stdout)
	loading := fail(kerr.CoordinatorLoadInProgress)
	require.Equal(t, []endResult{resultAborted}, k.results(exitOK, "", "abort", id, "--yes"))
	require.Equal(t, 1, loading.Hits())
}

// docs/reference/command-transactions.md advises stopping the writer if the epoch bump fails.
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

// docs/command.md advises aborting by prefix only once every row is committed or aborted.
func TestAbortByPrefixLosesNothingOnlyAfterEveryRowHasEnded(t *testing.T) {
	for name, c := range map[string]struct {
		reruns bool
		want   []string
	}{
		"after a rerun": {true, []string{"prepared"}},
		"too early":     {false, nil},
	} {
		t.Run(name, func(t *testing.T) {
			k := embeddedTxnKit(t)
			file := savedAs(t, "prepared.txt", txnLines(k.writer("wages-0").prepare("prepared")))
			k.writer("wages-1").open("unfinished")
			denied := k.embedded.Inject(txntest.Fault{
				Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TransactionalIDAuthorizationFailed.Code,
			})
			require.NotEqual(t, exitOK, invocation{seeds: k.Seeds}.run(t, "commit", file).code)
			require.Equal(t, 1, denied.Hits())
			if c.reruns {
				require.Equal(t, []endResult{resultCommitted}, k.results(exitOK, "", "commit", file))
			}
			k.ktxn(exitOK, "y\n", "abort", "--prefix", "wages-")
			require.ElementsMatch(t, c.want, testkit.Values(k.Committed()))
		})
	}
}
