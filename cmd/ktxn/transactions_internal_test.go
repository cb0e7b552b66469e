package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

func TestListFiltersByStateAndPrefix(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		k.writer("a-done").open("done").commit()
		k.AwaitMarkers()
		k.writer("b-idle")
		open := k.writer("a-open").open("open")
		require.NoError(t, open.write(1, "open"))

		list := func(args ...string) []txnInfo {
			return decodeLines[txnInfo](t, k.ktxn(exitOK, "", append(args, "list", "-o", "json")...).stdout)
		}
		require.Len(t, list("--prefix="+k.mark), 3)
		a := list("--prefix=" + k.mark + "a-")
		require.Len(t, a, 2)
		require.Equal(t, "CompleteCommit", a[0].State)
		require.Nil(t, a[0].AgeMillis)
		require.Zero(t, a[0].Prepared)
		require.NotNil(t, a[1].AgeMillis)
		require.Equal(t, map[string][]int32{k.Topic: {0, 1}}, a[1].Partitions)
		require.Equal(t, k.describe(open.id).Prepared, a[1].Prepared)

		text := k.ktxn(exitOK, "", "list", "--prefix="+k.mark, "--state=ongoing").stdout
		require.Regexp(t, `^TRANSACTIONAL ID.*\n\S*a-open +\d+ +\d+ +Ongoing +\w+s +\S+:0,1\n$`, text)
		require.Contains(t, k.ktxn(exitUsage, "", "list", "--state=stuck").stderr, "CompleteCommit")
	})
}

func TestListReportsThatItIsIncomplete(t *testing.T) {
	k := embeddedTxnKit(t)
	k.writer("a")
	denied := k.embedded.Inject(txntest.Fault{Key: int16(kmsg.ListTransactions), Node: 0, Times: -1, Action: txntest.Answer, Code: kerr.UnknownServerError.Code})
	require.Contains(t, k.ktxn(exitFailed, "", "list").stderr, "incomplete")
	require.Positive(t, denied.Hits())
}

func TestDescribePrintsATextThatCommits(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		id := k.writer("a").prepare("one").TransactionalID
		text := k.ktxn(exitOK, "", "describe", id).stdout
		require.Regexp(t, `(?s)state: +Ongoing\n.*timeout: +5m0s\npartitions: +\S+:0\n`, text)
		require.NotContains(t, text, "prepared")
		_, open, _ := strings.Cut(text, "open transaction:")
		for range 2 {
			require.Equal(t, []endResult{resultCommitted}, k.results(exitOK, "", "commit", "--yes", strings.TrimSpace(open)))
		}
		require.Len(t, k.Committed(), 1)
		require.NotContains(t, k.ktxn(exitOK, "", "describe", id).stdout, "ktxn1:")
		require.Contains(t, k.ktxn(exitFailed, "", "describe", id+"-typo").stderr, "does not know")
	})
}

func TestOutcomeOfIDsAndTexts(t *testing.T) {
	eachTxnKit(t, bothTxnVersions, func(t *testing.T, k *txnKit) {
		outcomes := func(code int, args ...string) (all []string) {
			for _, r := range decodeLines[outcomeReport](t, k.ktxn(code, "", append([]string{"outcome", "-o", "json"}, args...)...).stdout) {
				all = append(all, r.Outcome+" by "+r.Source)
			}
			return all
		}
		w := k.writer("a")
		committed := w.prepare("one")
		require.Equal(t, []string{"open by describe", "open by describe"}, outcomes(exitOK, w.id, committed.String()))
		w.commit()
		require.Equal(t, []string{"committed by describe"}, outcomes(exitOK, w.id))
		aborted := w.prepare("two")
		require.NoError(t, w.Abort(k.Ctx()))
		require.Equal(t, []string{"aborted by describe"}, outcomes(exitOK, w.id))

		k.writer("a") // the coordinator forgets
		require.Equal(t, []string{"unknown by none", "unknown by none", "committed by marker", "aborted by marker"},
			outcomes(exitUnknown, w.id, w.id+"-typo", committed.String(), aborted.String()))
		require.Contains(t, k.ktxn(exitOK, "", "outcome", committed.String()).stdout, k.Topic+":0, offset 1")
		k.ktxn(exitUsage, "", "outcome", "ktxn1:cut off")
		k.ktxn(exitUsage, "", "outcome", "")
	})
}

func TestControlCharactersInIDsAreEscaped(t *testing.T) {
	t.Parallel()
	k := embeddedTxnKit(t)
	id := k.writer("a\x1b[2J\nb").open("one").id
	listed := k.ktxn(exitOK, "", "list", "-o", "json").stdout
	for _, args := range [][]string{{"list"}, {"describe", id}, {"outcome", id}, {"abort", "--dry-run", id}} {
		require.Contains(t, k.ktxn(exitOK, "", args...).stdout, `a\x1b[2J\nb`)
	}
	require.NotContains(t, k.ktxn(exitFailed, "n\n", "abort", id).stderr, "\x1b")
	require.Equal(t, []endResult{resultAborted}, k.results(exitOK, listed, "abort", "--yes"))
}

func TestCompletionOffersIDsAndValues(t *testing.T) {
	k := embeddedTxnKit(t)
	k.writer("a-idle")
	k.writer("a-open").open("one")
	k.writer("b-open").open("two")
	in := invocation{env: map[string]string{"KTXN_BROKERS": k.Seeds[0]}}
	require.Equal(t, "a-idle\na-open\n:4\n", in.expect(t, exitOK, "__complete", "describe", "a").stdout)
	require.Equal(t, "a-open\nb-open\n:4\n", in.expect(t, exitOK, "__complete", "abort", "").stdout)
	require.Equal(t, "text\njson\n:4\n", in.expect(t, exitOK, "__complete", "list", "-o", "").stdout)
	require.Equal(t, ":4\n", invocation{}.expect(t, exitOK, "__complete", "describe", "").stdout)
	require.Contains(t, in.expect(t, exitOK, "--version").stdout, "ktxn version ")
}
