package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

func (k *loopKit) causes(flags ...string) ([]causeRow, string) {
	k.Helper()
	r := k.ktxn(exitOK, append([]string{"dlq", "list", k.letters, "-o", "json"}, flags...)...)
	return decodeLines[causeRow](k.T, r.stdout), r.stderr
}

func TestDLQListGroupsALoopsDeadLettersByCause(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		orders := []*kgo.Record{
			k.order(0, "ann", "bad no customer 17"), k.order(0, "ann", "good"),
			k.order(0, "ann", "bad no customer 4711"), k.order(0, "ann", "bad not JSON"),
		}
		first := time.Now().Add(-time.Hour).Truncate(time.Second).UTC()
		for i, r := range orders {
			r.Timestamp = first.Add(time.Duration(i) * time.Second)
		}
		k.produce(orders...)
		k.runLoop(4)
		letters := k.committed(k.letters)
		require.Len(t, letters, 3)

		rows, notes := k.causes()
		require.Equal(t, []causeRow{
			{"no customer 17", 2, new(int64(2)), []string{k.input}, letters[0].Timestamp.UTC(), letters[1].Timestamp.UTC(), dlq.Parse(letters[0]).Place()},
			{"not JSON", 1, new(int64(1)), []string{k.input}, letters[2].Timestamp.UTC(), letters[2].Timestamp.UTC(), dlq.Parse(letters[2]).Place()},
		}, rows)
		require.Equal(t, "Dead letters: 3 listed, 3 pending.\n", notes)

		k.replay(exitOK, "--limit", "1")
		rows, notes = k.causes()
		require.Equal(t, int64(1), *rows[0].Pending)
		require.Equal(t, "Dead letters: 3 listed, 2 pending, 1 either skipped or replayed.\n", notes)

		records := decodeLines[letterRow](t, k.ktxn(exitOK, "dlq", "list", k.letters, "--records", "--pending", "-o", "json").stdout)
		require.Len(t, records, 2)
		require.Equal(t, letterRow{dlq.Parse(letters[1]).Place(), letters[1].Timestamp.UTC(), new(true), k.input, 0, 2, "billing-" + k.input, "ann", "no customer 4711", false}, records[0])
		require.Regexp(t, `\n2 +1 +no customer 17 +`+k.input+` +\d+m +\d+m `, k.ktxn(exitOK, "dlq", "list", k.letters).stdout)
		require.Regexp(t, `false +no customer 17 .* ann .* `+k.input+`/0/0\n`, k.ktxn(exitOK, "dlq", "list", k.letters, "--records").stdout)
	})
}

func TestDLQEndsBeforeAbortedAndOpenTransactions(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.begin(kafkatest.UniqueID(t), k.letter("committed"))(kgo.TryCommit)
		endAborted := k.begin(kafkatest.UniqueID(t), k.letter("aborted"))
		endOpen := k.begin(kafkatest.UniqueID(t), k.letter("open"))
		endAborted(kgo.TryAbort) // its marker is behind the open transaction, so no visible offset ends the partition

		rows, notes := k.causes()
		require.Equal(t, int64(1), rows[0].Count)
		require.Contains(t, notes, "Partition 0: an open transaction hides offsets 3 to 4.")
		result, notes := k.replay(exitOK)
		require.Equal(t, uint64(1), result.Replayed)
		require.Contains(t, notes, "an open transaction hides")

		endOpen(kgo.TryCommit)
		_, notes = k.replay(exitOK)
		require.NotContains(t, notes, "open transaction")
		require.Equal(t, []string{"committed", "open"}, k.replayedValues())
	})
}

func TestDLQListEscapesHeaders(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	const text = "a\x1b[2J\nb\u202e\xff"
	letter := k.letter("v", "topic", text, "exception.message", text, "connector.name", text)
	letter.Key = []byte(text)
	k.produce(letter, &kgo.Record{Topic: k.letters, Value: []byte("no headers")})
	for _, flags := range [][]string{nil, {"--records"}} {
		out := k.ktxn(exitOK, append([]string{"dlq", "list", k.letters}, flags...)...).stdout
		require.Contains(t, out, `a\x1b[2J\nb\u202e\xff`)
		require.NotContains(t, out, "\x1b")
		require.Equal(t, 2, strings.Count(out, "\n"))
	}
}

func TestDLQListBoundsItsRows(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	var letters []*kgo.Record
	for i := range maxCauses + 30 {
		word := strings.Map(func(digit rune) rune { return digit - '0' + 'a' }, fmt.Sprint(i))
		letters = append(letters, k.letter("v", "exception.message", word, "topic", word))
	}
	k.produce(letters...)
	rows, _ := k.causes()
	require.Len(t, rows, maxCauses+1)
	require.Equal(t, "(other causes)", rows[0].Cause)
	require.Equal(t, int64(30), rows[0].Count)
	require.Len(t, rows[0].SourceTopics, maxCauseSources)

	out := k.ktxn(exitOK, "dlq", "list", k.letters, "--records").stdout
	require.Equal(t, len(letters)+2, strings.Count(out, "\n"), "two pages, each with a header")
}

func TestCausePatternIgnoresNumbersAndIDs(t *testing.T) {
	for _, same := range [][2]string{
		{"offset 7 of orders/3", "offset 123456 of orders/12"},
		{"timed out after 1.5s", "timed out after 300ms"},
		{"amount -3", "amount 12.50"},
		{"dial 10.0.0.1:5432: refused", "dial 10.0.12.250:5432: refused"},
		{"no order 0b9e41c2-abcd-4fed-beef-0123456789ab", "no order ffffffff-1111-4222-8333-abcdefabcdef"},
	} {
		require.Equal(t, causePattern(same[0]), causePattern(same[1]))
	}
	require.NotEqual(t, causePattern("no customer 7"), causePattern("no product 7"))
}

func TestLoopCommandsRejectBadArguments(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produce(k.letter("v"))
	for _, args := range []string{
		"dlq lsit", "dlq list", "dlq list a/b", "dlq replay bad-orders --skip 3", "dlq replay bad-orders --skip 0:-1",
		"dlq replay bad-orders --skip 0:1", "dlq replay bad-orders --skip 2:0", "dlq replay bad-orders --limit 0",
		"dlq replay bad-orders --to=", "dlq replay bad-orders --to a/b", "dlq replay bad-orders --to typo --skip-unroutable",
		"dlq replay bad-orders --to bad-orders", "dlq replay bad-orders --to ktxn-replay-bad-orders",
		"dlq replay bad-orders --group=", "dlq replay bad-orders --group a --all-groups", "dlq replay bad-orders --reassign",
		"dlq replay bad-orders --partition-by-key --keep-partitions",
		"claims bump", "claims status --claim-log a/b", "claims create --topic-config x", "claims create --topic-config retention.ms=1000",
	} {
		k.ktxn(exitUsage, strings.Fields(args)...)
	}
	for _, command := range []string{"list", "replay"} {
		require.Contains(t, k.ktxn(exitFailed, "dlq", command, "typo").stderr, `topic "typo" does not exist`)
	}
	require.Equal(t, []string{"bad-orders", "orders"}, k.topicNames())
}
