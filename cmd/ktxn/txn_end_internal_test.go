package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestCommitReportsEachRow(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		lost := k.writer("lost")
		a, b, aborted := k.writer("a").prepare("a"), k.writer("b").prepare("b"), lost.prepare("lost")
		require.NoError(t, lost.Abort(k.Ctx()))
		file := savedAs(t, "prepared.txt", txnLines(a, aborted, b, a))

		require.Equal(t, []endResult{"would commit", resultAborted, "would commit", "would commit"}, k.results(exitFailed, "", "commit", "--dry-run", file))
		require.Equal(t, stateOngoing, k.describe(a.TransactionalID).State)
		for range 2 {
			require.Equal(t, []endResult{resultCommitted, resultAborted, resultCommitted, resultCommitted}, k.results(exitFailed, "", "commit", file))
		}
		require.Equal(t, []string{"a", "b"}, testkit.Values(k.Committed()))
		require.Equal(t, []endResult{resultCommitted}, k.results(exitFailed, txnLines(a), "abort", "--yes"))
		require.Contains(t, k.ktxn(exitOK, txnLines(a, b), "commit", "-").stderr, "committed: 2\n")
	})
}

func TestPipedDescriptionIsCommittedOnlyWithYes(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		p := k.writer("a").prepare("debit")
		table := fmt.Sprintf("TransactionalId ProducerId ProducerEpoch TransactionState\n%s %d %d Ongoing\n", p.TransactionalID, p.ProducerID, p.ProducerEpoch)
		listed := k.ktxn(exitOK, "", "list", "--state", "ongoing", "--prefix", p.TransactionalID).stdout
		described := txnLines(k.describe(p.TransactionalID).Prepared)
		for _, input := range []string{table, listed, described} {
			require.Contains(t, k.ktxn(exitUsage, input, "commit").stderr, "add --yes")
		}
		k.ktxn(exitOK, described, "commit", "--dry-run")
		require.Equal(t, stateOngoing, k.describe(p.TransactionalID).State)
		k.ktxn(exitOK, described, "commit", "--yes")
		require.Equal(t, []string{"debit"}, testkit.Values(k.Committed()))
	})
}

func TestRerunLeavesALaterTransactionOpen(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		w := k.writer("a")
		first := w.prepare("first")
		observed := k.describe(w.id).Prepared
		k.ktxn(exitOK, txnLines(first), "commit")
		w.commit()
		awaitMillisAfter(t, observed.StartMillis)
		w.open("later")

		for _, command := range [][]string{{"commit", "--yes"}, {"abort", "--yes"}} {
			in := invocation{seeds: k.Seeds, stdin: txnLines(first)}
			require.Regexp(t, ` committed +the partition has a commit marker`, in.run(t, command...).stdout)
			require.Equal(t, []endResult{resultUnknown}, k.results(exitUnknown, txnLines(observed), command...))
			if k.tv0 {
				require.Contains(t, k.ktxn(exitUsage, "\n"+txnTriple(first), command...).stderr, "line 2: with transaction.version 0")
			} else {
				require.Equal(t, []endResult{resultUnknown}, k.results(exitUnknown, txnTriple(first), command...))
			}
			require.Equal(t, stateOngoing, k.describe(w.id).State)
		}
		w.commit()
		require.Equal(t, []string{"first", "later"}, testkit.Values(k.Committed()))
	})
}

// awaitMillisAfter makes sure that the next transaction has another start time.
func awaitMillisAfter(t *testing.T, start int64) {
	t.Helper()
	require.Eventually(t, func() bool { return time.Now().UnixMilli() > start }, time.Minute, time.Millisecond)
}

func TestLaterTransactionOfAnOlderClientStaysOpen(t *testing.T) {
	eachTxnKit(t, []int16{2}, func(t *testing.T, k *txnKit) {
		id := k.mark + "old"
		old := k.Kgo(kgo.TransactionalID(id), kgo.TransactionTimeout(5*time.Minute), kgo.MaxVersions(kversion.V3_7_0()))
		open := func() txnsession.PreparedTxn {
			require.NoError(t, old.BeginTransaction())
			require.NoError(t, old.ProduceSync(k.Ctx(), &kgo.Record{Topic: k.Topic}).FirstErr())
			return k.describe(id).Prepared
		}
		first := open()
		require.NoError(t, old.EndTransaction(k.Ctx(), kgo.TryCommit))
		awaitMillisAfter(t, first.StartMillis)
		require.Equal(t, first.PreparedState(), open().PreparedState(), "the client keeps its epoch")

		require.Equal(t, []endResult{resultUnknown}, k.results(exitUnknown, txnLines(first), "commit", "--yes"))
		require.Equal(t, []endResult{resultUnknown}, k.results(exitUnknown, txnLines(first), "abort", "--yes"))
		require.NoError(t, old.EndTransaction(k.Ctx(), kgo.TryCommit))
		require.Len(t, k.Committed(), 2)
	})
}

func TestRowsOfIDAndEpochEndTransactions(t *testing.T) {
	eachTxnKit(t, []int16{2}, func(t *testing.T, k *txnKit) {
		kept, dropped := k.writer("kept").prepare("kept"), k.writer("dropped").prepare("dropped")
		for range 2 {
			require.Equal(t, []endResult{resultCommitted}, k.results(exitOK, txnTriple(kept), "commit"))
			require.Equal(t, []endResult{resultAborted}, k.results(exitOK, txnTriple(dropped), "abort", "-f", "-", "--yes"))
		}
		require.Equal(t, []string{"kept"}, testkit.Values(k.Committed()))

		idle := k.describe(k.writer("idle").id)
		row := fmt.Sprintln(idle.TransactionalID, idle.ProducerID, idle.ProducerEpoch)
		require.Equal(t, []endResult{resultNotOpen}, k.results(exitOK, row, "abort", "--yes"))
		require.Equal(t, idle, k.describe(idle.TransactionalID), "an idle writer is not fenced")
	})
}

// docs/reference/command-transactions.md advises PreparedTxn texts for older clients.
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

func TestRowOfAnEmptyTransactionEndsNoOther(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		next := k.writer("idle").prepare("next")
		rows := fmt.Sprintf("prepared,-1,0\n%s,-1,%d\n", next.TransactionalID, next.ProducerEpoch) // the first is no header
		require.Equal(t, []endResult{resultCommitted, resultCommitted}, k.results(exitOK, rows, "commit"))
		require.Equal(t, []endResult{resultAborted, resultAborted}, k.results(exitOK, rows, "abort", "--yes"))
		require.Equal(t, stateOngoing, k.describe(next.TransactionalID).State)
	})
}

func TestRowOfAnOlderClientGetsNoLaterOutcome(t *testing.T) {
	eachTxnKit(t, []int16{2}, func(t *testing.T, k *txnKit) {
		for _, first := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort} {
			id := fmt.Sprint(k.mark, first)
			run := func(end kgo.TransactionEndTry) string {
				old := k.Kgo(kgo.TransactionalID(id), kgo.MaxVersions(kversion.V3_9_0()))
				require.NoError(t, old.BeginTransaction())
				require.NoError(t, old.ProduceSync(k.Ctx(), &kgo.Record{Topic: k.Topic}).FirstErr())
				row := txnTriple(k.describe(id).Prepared)
				require.NoError(t, old.EndTransaction(k.Ctx(), end))
				return row
			}
			row := run(first)
			run(!first)
			for _, command := range [][]string{{"commit", "--dry-run"}, {"commit"}, {"abort", "--yes"}} {
				require.Equal(t, []endResult{resultUnknown}, k.results(exitUnknown, row, command...), command)
			}
		}
	})
}

// promptReader runs a function while the command waits for the operator's "y".
type promptReader func()

func (r promptReader) Read(p []byte) (int, error) {
	r()
	return copy(p, "y\n"), io.EOF
}

func TestAbortSparesATransactionThatBeganDuringThePrompt(t *testing.T) {
	testTxnBegunDuringPrompt(t, func(open txnInfo) []string { return []string{"abort", open.TransactionalID} })
}

func TestCommitSparesATransactionThatBeganDuringThePrompt(t *testing.T) {
	testTxnBegunDuringPrompt(t, func(open txnInfo) []string { return []string{"commit", open.Prepared.String()} })
}

func testTxnBegunDuringPrompt(t *testing.T, args func(txnInfo) []string) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		w := k.writer("a").open("first")
		first := k.describe(w.id)
		prompted, agreed, code := make(chan struct{}), make(chan struct{}), make(chan int, 1)
		a := &app{stdout: io.Discard, stderr: t.Output(), stdin: promptReader(func() {
			close(prompted)
			<-agreed
		})}
		a.getenv = func(name string) string { return map[string]string{"KTXN_BROKERS": k.Seeds[0]}[name] }
		go func() { code <- a.run(t.Context(), args(first)) }()
		select {
		case <-prompted:
		case c := <-code:
			t.Fatalf("exit code %d without a prompt", c)
		}
		w.commit()
		awaitMillisAfter(t, first.StartMillis)
		w.open("later")
		close(agreed)
		require.Equal(t, exitUnknown, <-code)
		require.Equal(t, stateOngoing, k.describe(w.id).State)
		w.commit()
		require.Len(t, k.Committed(), 2)
	})
}

func TestMisuseOfCommitAndAbortSendsNothing(t *testing.T) {
	eachTxnKit(t, []int16{2}, func(t *testing.T, k *txnKit) {
		prepared := k.writer("a").prepare("one")
		good := txnLines(prepared)
		for _, c := range []struct{ stdin, args, want string }{
			{good + "b 7 x\nc 7\n", "commit", `(?s)line 2: the epoch is "x".*line 3: expected`},
			{good + "b 7 x\n", "abort --yes -f -", "line 2: the epoch"},
			{good, "abort", "add --yes"},
			{good, "abort -f -", "add --yes"},
			{"", "abort --prefix=", "--prefix is empty"},
			{"", "abort --prefix=a a", "give either"},
			{"", "commit missing.txt", "missing.txt"},
			{good, "commit --timeout=-1s", "negative"},
		} {
			require.Regexp(t, c.want, k.ktxn(exitUsage, c.stdin, strings.Fields(c.args)...).stderr)
		}
		require.Equal(t, stateOngoing, k.describe(prepared.TransactionalID).State)
		k.ktxn(exitOK, good, "commit")
	})
}

func TestInterruptedCommitReportsEveryRow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := embeddedTxnKit(t, txntest.InMemory(), txntest.NumBrokers(1))
		const count = 300 // more than are in flight
		rows := txnLines(k.prepareMany(count)...)
		held := k.embedded.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Times: -1, Action: txntest.Delay})
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		done := k.start(ctx, rows, "commit", "-o", "json")
		require.Eventually(t, func() bool { return held.Hits() > 0 }, time.Minute, time.Millisecond)
		interrupt()
		r := <-done
		require.Equal(t, exitUnknown, r.code, r.stderr)
		require.Regexp(t, `not tried: \d+, unknown: \d+`, r.stderr)
		reports := decodeLines[endReport](t, r.stdout)
		require.Len(t, reports, count)
		require.Equal(t, count, reports[count-1].Line)

		held.Remove()
		require.Equal(t, "committed: 300\n", (<-k.start(t.Context(), rows, "commit")).stderr)
		require.Len(t, k.Committed(), count)
	})
}

// prepareMany prepares transactions whose one record has their index as its value.
func (k *txnKit) prepareMany(count int) []txnsession.PreparedTxn {
	k.Helper()
	ctx := k.Within(10 * time.Minute)
	txns := make([]txnsession.PreparedTxn, count)
	var writers errgroup.Group
	writers.SetLimit(64)
	for i := range txns {
		writers.Go(func() error {
			s, err := txnsession.New(k.nc, k.mark+strconv.Itoa(i), txnsession.TransactionTimeout(15*time.Minute))
			if err != nil {
				return err
			}
			defer s.Close(ctx)
			p, err := producer.For(s)
			if err != nil {
				return err
			}
			if err := s.Initialize(ctx); err != nil {
				return err
			}
			if err := s.Begin(ctx); err != nil {
				return err
			}
			p.Produce(ctx, &kgo.Record{Topic: k.Topic, Value: []byte(strconv.Itoa(i))}, nil)
			txns[i], err = s.Prepare(ctx)
			return err
		})
	}
	require.NoError(k, writers.Wait())
	return txns
}

// The cluster is not shared, because so many open transactions would slow down other tests' searches.
func TestTenThousandCommitsFromAFile(t *testing.T) {
	kafkatest.Needs(t, kafkatest.TV2)
	const count = 10_000
	k := kafkaTxnKit(t, kafkatest.Own(t, kafkatest.Latest()))
	var content strings.Builder
	want := make([]string, count)
	for i, p := range k.prepareMany(count) {
		content.WriteString([]string{txnLines(p), txnTriple(p)}[i%2])
		want[i] = strconv.Itoa(i)
	}
	file := savedAs(t, "prepared.txt", content.String())
	require.Empty(t, k.Visible())
	for range 2 {
		require.Equal(t, slices.Repeat([]endResult{resultCommitted}, count), k.results(exitOK, "", "commit", file))
	}
	slices.Sort(want)
	require.Equal(t, want, slices.Sorted(slices.Values(testkit.Values(k.Committed()))))
	require.Equal(t, count+1, strings.Count(k.ktxn(exitOK, "", "list").stdout, "\n"))
}
