package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnsession"
)

func TestCommitReadsTheTableOfList(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		k.writer("a  b").prepare("prepared")
		idle := k.writer("idle")
		all := k.ktxn(exitOK, "", "list", "--prefix="+k.mark).stdout
		open := k.ktxn(exitOK, "", "list", "--prefix="+k.mark, "--state=ongoing").stdout
		idle.open("half") // with the epoch that the table shows

		require.Contains(t, k.ktxn(exitUsage, all, "commit").stderr, "line 3: the state is Empty")
		require.Contains(t, k.ktxn(exitUsage, all, "abort", "--yes").stderr, "line 3: the state is Empty")
		if k.tv0 {
			require.Contains(t, k.ktxn(exitUsage, open, "commit", "--yes").stderr, "-o json")
			return
		}
		require.Regexp(t, `(?s)^warning: .*committed: 1`, k.ktxn(exitOK, open, "commit", "--yes").stderr)
		require.NoError(t, idle.Abort(k.Ctx()))
		require.Equal(t, []string{"prepared"}, testkit.Values(k.Committed()))
	})
}

func TestTxnTableIsReadRightOrRejected(t *testing.T) {
	pieces := []string{"a", " ", "  ", "#", "7", `"`, ",", `\`, "\t", "\n", "\xff", "\u00a0", "주문", "age: ", "t:1", "  1  2  Ongoing", "ktxn1:"}
	rapid.Check(t, func(rt *rapid.T) {
		p := page(rapid.IntRange(narrowestPage, 130).Draw(rt, "columns"))
		layout := newTable(p, txnListHeader)
		var want []txnsession.PreparedTxn
		var rows [][]string
		isPlain := true
		for i := range rapid.IntRange(1, 3).Draw(rt, "rows") {
			id := strings.Join(rapid.SliceOfN(rapid.SampledFrom(pieces), 1, 4).Draw(rt, "id"), "")
			isPlain = isPlain && id == strings.Trim(id, " #") && !strings.Contains(escape(id), `\`)
			info := txnInfo{
				TransactionalID: id, ProducerID: int64(i), ProducerEpoch: 3, State: stateOngoing, AgeMillis: new(int64(61_000)),
				Partitions: map[string][]int32{"a.b": {0}, "c-d": make([]int32, rapid.IntRange(1, 80).Draw(rt, "partitions"))},
			}
			want = append(want, txnsession.PreparedTxn{TransactionalID: id, ProducerID: int64(i), ProducerEpoch: 3, TransactionVersion: -1})
			rows = append(rows, info.cells(p))
			layout.measure(rows[i])
		}
		lines := []string{layout.formatHeader()}
		for _, cells := range rows {
			lines = append(lines, layout.format(cells))
			isPlain = isPlain && !strings.HasPrefix(layout.format(cells), cells[0]+"\n")
		}
		got, err := parsedTxnRows(strings.NewReader(strings.Join(lines, "")))
		if err == nil || isPlain && strings.Contains(lines[0], "STATE") {
			require.NoError(rt, err)
			require.Equal(rt, want, got)
		} else {
			require.ErrorContains(rt, err, "-o json")
		}
	})
}

func TestTxnTableMayBeEdited(t *testing.T) {
	const header = "TRANSACTIONAL ID  PRODUCER ID  EPOCH  STATE    AGE  PARTITIONS\n"
	const row = "export-0          8            0      Ongoing  47s  exports:1\n"
	for _, text := range []string{
		"$ ktxn list -b kafka:9092\n" + header + row, "    " + header + "    " + row, header + "#" + row + "# why\n" + row, header + row + header, asUTF16(t, header+row),
	} {
		got, err := parsedTxnRows(strings.NewReader(text))
		require.NoError(t, err, text)
		require.Equal(t, []txnsession.PreparedTxn{{TransactionalID: "export-0", ProducerID: 8, TransactionVersion: -1}}, got, text)
	}
	for _, text := range []string{row, header + row[:32], header + " " + row} {
		_, err := parsedTxnRows(strings.NewReader(text))
		require.ErrorContains(t, err, "-o json", text)
	}
}
