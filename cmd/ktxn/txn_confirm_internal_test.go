package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

func TestCommitOfALiveWritersTextNeedsConfirmation(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		w := k.writer("live").open("debit")
		text := k.describe(w.id).Prepared.String()
		for _, typed := range []string{"", "n\n"} {
			require.Regexp(t, `(?s)live.*only part of its work.*\[y/N\].*--yes`, k.ktxn(exitFailed, typed, "commit", text).stderr)
		}
		require.Contains(t, k.ktxn(exitOK, "", "commit", "--dry-run", text).stderr, "warning")
		require.NoError(t, w.write(0, "credit"))

		require.Equal(t, []endResult{resultCommitted}, k.results(exitOK, "y\n", "commit", text))
		require.Equal(t, "committed: 1\n", k.ktxn(exitOK, "", "commit", text).stderr, "nothing is left to confirm")
		require.Equal(t, []string{"debit", "credit"}, testkit.Values(k.Committed()))
	})
}

func TestCommitOfAPreparedTextDoesNotPrompt(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		records, offsets, empty := k.writer("records").open("one"), k.writer("offsets"), k.writer("empty")
		require.NoError(t, empty.Begin(k.Ctx()))
		require.NoError(t, offsets.Begin(k.Ctx()))
		group := txnsession.GroupMetadata{Group: k.mark + "group", Generation: -1}
		read := map[string]map[int32]kgo.EpochOffset{k.Topic: {0: {Epoch: -1, Offset: 1}}}
		require.NoError(t, offsets.SendOffsets(k.Ctx(), read, group))
		described := k.describe(offsets.id).Prepared.String()
		require.Contains(t, k.ktxn(exitFailed, "", "commit", described).stderr, "not confirmed")
		require.Contains(t, k.ktxn(exitOK, "", "abort", "--prefix", offsets.id, "--dry-run", "-o", "json").stdout, described)

		for _, w := range []*txnWriter{records, offsets, empty} {
			p, err := w.Prepare(k.Ctx())
			require.NoError(t, err)
			require.Equal(t, "committed: 1\n", k.ktxn(exitOK, "", "commit", p.String()).stderr)
		}
		require.Equal(t, []endResult{resultCommitted}, k.results(exitOK, "", "commit", described))

		dropped := k.writer("dropped")
		require.NoError(t, dropped.Begin(k.Ctx()))
		require.NoError(t, dropped.SendOffsets(k.Ctx(), read, group))
		require.Equal(t, []endResult{resultAborted}, k.results(exitOK, "", "abort", "--yes", k.describe(dropped.id).Prepared.String()))
	})
}

// docs/command.md advises committing only prepared transactions.
func TestCommitOfAnUnpreparedTransactionPublishesPartOfItsWork(t *testing.T) {
	k := embeddedTxnKit(t)
	w := k.writer("transfers").open("debit")
	k.ktxn(exitOK, "", "commit", "--yes", savedAs(t, "open.txt", txnLines(k.describe(w.id).Prepared)))
	require.Error(t, w.write(0, "credit"))
	require.Equal(t, []string{"debit"}, testkit.Values(k.Committed()))
}

// Before TV2, Prepare has no witness for such a transaction either.
func TestHangingsCommitOfOnlyOffsetsNeedsConfirmation(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	c, id := kafkatest.Shared(t, kafkatest.TV0()), kafkatest.UniqueID(t)
	k := newHangKit(t, c.Seeds(), c.Opts(), kafkatest.Topic(t, c, 1))
	k.sendOffset(k.openSession(id), id, k.topic)
	commit := k.choice(k.finding("--group", id, k.topic, "--older-than", "0"), hanging.Commit)

	require.Contains(t, invocation{}.expect(t, exitFailed, strings.Fields(commit)[1:]...).stderr, "not confirmed")
	require.Regexp(t, `(?s)\[y/N\].*committed: 1`, k.paste(exitOK, commit).stderr)
}

func TestCommitOfAnIDSaysWhatItTakes(t *testing.T) {
	require.Contains(t, invocation{}.expect(t, exitUsage, "commit", "orders-0").stderr, "not a transactional ID")
}

func TestCommitWarnsOfUnpreparedRowsAndEmptyInput(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		rows := txnLines(k.writer("a").prepare("a"), k.describe(k.writer("b").open("b").id).Prepared)
		for _, source := range []string{"-", savedAs(t, "rows.txt", rows)} {
			require.Regexp(t, `(?s)^warning: .* 1 of 2 .*add --yes`, k.ktxn(exitUsage, rows, "commit", source).stderr)
		}
		require.Regexp(t, `(?s)^warning: .* 1 of 2 .*committed: 2`, k.ktxn(exitOK, rows, "commit", "--yes").stderr)
		for _, content := range []string{"", "# none\n", k.ktxn(exitOK, "", "list", "--prefix="+k.mark+"none").stdout} {
			require.Contains(t, k.ktxn(exitOK, content, "commit").stderr, "warning: stdin is empty")
		}
	})
}

func TestTxnDescriptionAndPromptsFitTheTerminal(t *testing.T) {
	t.Parallel()
	k := embeddedTxnKit(t)
	info := k.describe(k.writer("Sink: orders 3f2b8c1e-9d4a-4e7b").open("one").id)
	for partition := range int32(100) {
		info.Partitions["wide"] = append(info.Partitions["wide"], partition)
	}
	in := invocation{seeds: k.Seeds, env: map[string]string{"COLUMNS": "80"}}
	text := info.Prepared.String()
	printed := in.expect(t, exitOK, "describe", info.TransactionalID).stdout
	require.Contains(t, printed, text)
	printed += info.description(80) + in.expect(t, exitFailed, "commit", text).stderr + in.expect(t, exitFailed, "abort", text).stderr
	for line := range strings.SplitSeq(printed, "\n") {
		require.LessOrEqual(t, len(line), 80, line)
	}
}
