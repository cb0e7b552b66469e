package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnsession"
)

// abortedText returns the text of a prepared transaction that its writer's restart has aborted.
func (k *txnKit) abortedText(name, value string) string {
	k.Helper()
	saved := k.writer(name).prepare(value)
	k.writer(name)
	return saved.String()
}

// The steps of docs/reference/command-transactions.md#redo.
func TestRedoPrintsATextThatCommitTakes(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		aborted := k.abortedText("writer", "a")
		running := k.writer("writer").open("b")
		require.Contains(t, k.ktxn(exitFailed, "", "commit", aborted).stdout, "ktxn redo")

		redone := k.ktxn(exitOK, aborted+"\r\n", "redo").stdout
		require.Equal(t, []endResult{resultCommitted}, k.results(exitOK, redone, "commit"))
		running.commit() // it was not fenced
		require.Equal(t, []string{"b", "a"}, testkit.Values(k.Committed()))
	})
}

func TestRedoMakesNoSecondCopyBesideAnOpenOrCommittedOne(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		aborted := k.abortedText("writer", "a")
		first := strings.TrimSpace(k.ktxn(exitOK, "", "redo", aborted).stdout)
		require.Contains(t, k.ktxn(exitFailed, "", "redo", aborted).stderr, "may be an earlier copy")

		k.ktxn(exitOK, "", "abort", "--yes", first[strings.LastIndex(first, ":")+1:]) // by its ID, as the error advises
		second := decodeLines[redoReport](t, k.ktxn(exitOK, "", "redo", first, "-o", "json").stdout)[0]
		require.Equal(t, first, second.Aborted.String())
		k.ktxn(exitOK, "", "commit", second.Prepared.String())
		for _, text := range []string{aborted, first} {
			require.Contains(t, k.ktxn(exitFailed, "", "redo", text).stderr, "were redone before")
			require.Contains(t, k.ktxn(exitFailed, "", "redo", text, "--id", k.mark+"operator").stderr, "were redone before")
		}
		require.Equal(t, []string{"a"}, testkit.Values(k.Committed()))
	})
}

func TestRedoUsesTheChosenIDTimeoutAndCodec(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		id := k.mark + "operator"
		values := []string{strings.Repeat("a", 1000), strings.Repeat("b", 1000)}
		for _, value := range values {
			aborted := k.abortedText("writer", value)
			redone := k.ktxn(exitOK, "", "redo", aborted, "--id", id, "--transaction-timeout", "3m", "--compression", "gzip").stdout
			require.EqualValues(t, 180_000, k.describe(id).TimeoutMillis)
			k.ktxn(exitOK, redone, "commit")
		}
		committed := k.Committed()
		require.Equal(t, values, testkit.Values(committed))
		require.EqualValues(t, kgo.CodecGzip, committed[0].Attrs.CompressionType())
	})
}

func TestRedoRejectsWhatItCannotCopy(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		w := k.writer("writer")
		committed := w.prepare("a")
		w.commit()
		bare := txnsession.PreparedTxn{TransactionalID: w.id, ProducerID: committed.ProducerID, ProducerEpoch: committed.ProducerEpoch}
		for text, why := range map[string]string{committed.String(): "as committed", bare.String(): "does not say where"} {
			got := k.ktxn(exitFailed, "", "redo", text)
			require.Contains(t, got.stderr, why)
			require.Empty(t, got.stdout)
		}
		require.Contains(t, k.ktxn(exitUsage, txnLines(committed, bare), "redo").stderr, "exactly one")
		require.Contains(t, k.ktxn(exitUsage, "", "redo", committed.String()[:30]).stderr, "cut it off")
		require.Contains(t, k.ktxn(exitUsage, "", "redo", w.id).stderr, "not a transactional ID")
		k.ktxn(exitUsage, "", "redo", committed.String(), "--transaction-timeout", "0")
		k.ktxn(exitUsage, "", "redo", committed.String(), "--compression", "zip")
		require.Equal(t, []string{"a"}, testkit.Values(k.Committed()))
	})
}
