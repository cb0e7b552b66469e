package txnsession

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/txn/owner"
)

var update = flag.Bool("update", false, "write the generated pages instead of comparing them")

// endResults lists every EndTxn result and whether evidence is gathered after it.
var endResults = []struct {
	result        endResult
	needsEvidence bool
}{
	{resultDone, false},
	{resultInconclusive, false},
	{resultDenied, false},
	{resultRejected, true},
	{resultAbortable, true},
	{resultInDoubt, true},
	{resultNotNeeded, true},
}

// findings returns every possible finding.
func findings() []finding {
	found := []finding{{Outcome: Outcome{Verdict: Open}, owner: owner.Us}, {Outcome: Outcome{Verdict: Nothing}, owner: owner.Us}}
	for _, v := range []Verdict{Committed, Aborted, Unknown} {
		for _, o := range []owner.Who{owner.Us, owner.Unclear, owner.Other, owner.Nobody, owner.Unknowable} {
			found = append(found, finding{Outcome: Outcome{Verdict: v}, owner: o})
		}
	}
	return append(found, finding{owner: owner.Unclear, cannotDescribe: true}, afterCommit)
}

// afterCommit is the finding for a hand-off without records that follows a committed transaction.
var afterCommit = finding{Outcome: Outcome{Verdict: Nothing}, owner: owner.Us, followsCommit: true}

// situations returns every possible endFacts.
func situations() (all []endFacts) {
	for _, commit := range []bool{true, false} {
		for _, endInDoubt := range []bool{false, true} {
			all = append(all, endFacts{commit: commit, endInDoubt: endInDoubt},
				endFacts{commit: commit, endInDoubt: endInDoubt, prepared: true},
				endFacts{commit: commit, endInDoubt: endInDoubt, prepared: true, resumed: true})
		}
	}
	return all
}

// Invariant 2 of docs/design.md: a nil is never followed by the absence of the data, and
// IsNotCommitted never by its presence.
func TestDecide(t *testing.T) {
	cases := 0
	for _, f := range situations() {
		for _, a := range endResults {
			for _, found := range findings() {
				for _, last := range []bool{false, true} {
					if !a.needsEvidence {
						found = finding{}
					}
					cases++
					c := decide(f, a.result, found, last)
					flags := c.flags(f)
					at := fmt.Sprintf("%+v, %v, found %v of owner %d, last %v: %+v", f, a.result, found.Verdict, found.owner, last, c)

					// Another process or an earlier request may have committed it.
					maybe := f.prepared || f.commit && f.endInDoubt
					hasNothingToCommit := found.followsCommit && c.verdict == Nothing
					proven := found.Verdict == Committed || a.result == resultDone || hasNothingToCommit ||
						a.result == resultInDoubt && found.cannotDescribe // no more evidence is available
					if f.commit && !c.failed && c.next != sendAgain {
						require.True(t, proven, "nil without a commit: %s", at)
					}
					if flags&isNotCommitted != 0 {
						require.NotEqual(t, Committed, found.Verdict, "not committed, though it is: %s", at)
						require.True(t, !maybe || found.Verdict == Aborted || f.commit && found.Verdict == Nothing, "not committed without a proof: %s", at)
					}
					if !f.commit && !c.failed && c.next != sendAgain {
						require.NotEqual(t, Committed, found.Verdict, "aborted, though it is committed: %s", at)
					}
					require.Equal(t, c.fenced, c.fenced && found.owner == owner.Other, "a fence without another owner: %s", at)
					require.False(t, c.fenced && c.next != failSession && !f.resumed, "fenced, and continues: %s", at)
					require.False(t, f.resumed && c.next == mustAbort, "only the writer aborts what it has prepared: %s", at)
					require.False(t, c.next == sendAgain && (last || found.Verdict != Open), "sent again forever: %s", at)
					require.False(t, c.next == unresolved && (found.Verdict == Committed || found.Verdict == Aborted), "known outcome not reported: %s", at)
					require.Equal(t, c.next == proceed || c.next == failSession, c.verdict != Open && c.next != unresolved && c.next != mustAbort, "ended without a verdict: %s", at)
				}
			}
		}
	}
	require.Greater(t, cases, 2000)
}

// docs/internals/outcomes.md must match decide in every case.
func TestOutcomesPage(t *testing.T) {
	const path = "../docs/internals/outcomes.md"
	page := outcomesPage()
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(page), 0o600))
	}
	have, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, page, string(have), "run: go test ./txnsession -run TestOutcomesPage -update")
}

func outcomesPage() string {
	var b strings.Builder
	for _, line := range []string{
		"# What Commit and Abort return\n\nMost EndTxn responses are conclusive. A rejection (INVALID_TXN_STATE, PRODUCER_FENCED, ",
		"INVALID_PRODUCER_EPOCH, INVALID_PRODUCER_ID_MAPPING, TRANSACTIONAL_ID_NOT_FOUND, TRANSACTION_ABORTABLE) proves only that this one request ",
		"had no effect. The session then confirms the coordinator with other brokers, queries it, and searches for the transaction's marker in a partition, as Outcome ",
		"does. If the transaction is still open, EndTxn is sent again, up to five times (once after TRANSACTION_ABORTABLE).\n\n",
		"Before transaction version 2 (TV2), a successful response is trusted only from the node that registered the transaction. A stale coordinator may ",
		"replay its response for the previous transaction, so the session looks up the outcome in that case too.\n\n",
		"\"Owner\" is the current owner of the transactional ID: *us*, *another* session, *nobody* (the coordinator has forgotten the ID), *unclear* (the session checks again), ",
		"or *unknowable* (the broker does not distinguish a timeout from a takeover, as before Kafka 3.0). ",
		"An empty cell matches any value.\n\nThis page is generated from the function `decide` in txnsession/end_decide.go.\n\n",
	} {
		b.WriteString(line)
	}
	for _, s := range []struct {
		title string
		facts endFacts
	}{
		{"Commit", endFacts{commit: true}},
		{"Commit that may already be applied: an earlier one got no response, or the transaction was prepared", endFacts{commit: true, prepared: true}},
		{"Commit by a resumed session or a Committer", endFacts{commit: true, prepared: true, resumed: true}},
		{"Abort", endFacts{}},
		{"Abort of a prepared transaction", endFacts{prepared: true}},
		{"Abort by a resumed session or a Committer", endFacts{prepared: true, resumed: true}},
	} {
		fmt.Fprintf(&b, "## %s\n\n| EndTxn | evidence | owner | returns | session state |\n|---|---|---|---|---|\n", s.title)
		for _, a := range []struct {
			result endResult
			text   string
		}{{resultDone, "success"}, {resultInconclusive, "no conclusive response"}, {resultDenied, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED"}} {
			fmt.Fprintf(&b, "| %s | | | %s |\n", a.text, resultText(s.facts, decide(s.facts, a.result, finding{}, true)))
		}
		for _, row := range rejectedRows(s.facts) {
			fmt.Fprintf(&b, "| rejected | %s |\n", row)
		}
		b.WriteString("\n")
	}
	return strings.TrimSuffix(b.String(), "\n")
}

// rejectedRows returns the table rows for a rejected EndTxn: evidence, owner and result.
// Owners with the same result share a row.
func rejectedRows(f endFacts) (rows []string) {
	for _, v := range []Verdict{Committed, Aborted, Open, Nothing, Unknown} {
		var results []string
		owners := make(map[string][]string)
		for _, found := range findings() {
			if found.Verdict != v || found.cannotDescribe || found.followsCommit {
				continue
			}
			result := resultText(f, decide(f, resultRejected, found, true))
			if owners[result] == nil {
				results = append(results, result)
			}
			owners[result] = append(owners[result], ownerNames[found.owner])
		}
		for _, result := range results {
			who := ""
			if len(results) > 1 {
				who = strings.Join(owners[result], ", ")
			}
			rows = append(rows, fmt.Sprintf("%s | %s | %s", [...]string{"none", "still open", "committed", "aborted", "never open"}[v], who, result))
		}
	}
	if f.commit && f.resumed {
		rows = append(rows, "never open, and the previous transaction is committed | | "+resultText(f, decide(f, resultRejected, afterCommit, true)))
	}
	if c := decide(f, resultRejected, finding{cannotDescribe: true}, true); c != decide(f, resultRejected, finding{}, true) {
		rows = append(rows, "none, before Kafka 3.0 | unclear | "+resultText(f, c))
	}
	return rows
}

// resultText is what the call returns, and the session's state afterward.
func resultText(f endFacts, c conclusion) string {
	returns := "nil"
	if c.failed {
		var is []string
		for i, name := range []string{"IsNotCommitted", "IsOutcomeUnknown", "IsAbortable", "IsFatal", "IsFenced"} {
			if c.flags(f)&(1<<i) != 0 {
				is = append(is, name)
			}
		}
		returns = strings.Join(is, ", ")
		if c.verdict == Committed {
			returns = strings.TrimSuffix("error: already committed, "+returns, ", ")
		}
	}
	state := map[next]string{proceed: "ready", mustAbort: "abortable error: call Abort", failSession: "fatal error: [see whether to continue](../errors.md#after-a-fatal-error)", unresolved: "unresolved: retry the call"}[c.next]
	if c.next == unresolved && f.resumed && f.commit {
		state += ", unless the error is `ErrOutcomeLost`"
	}
	if c.next == failSession && c.fenced {
		state = "fenced: stop"
	}
	if c.next == proceed && f.resumed {
		state = "closed"
	}
	return returns + " | " + state
}

var ownerNames = [...]string{"unclear", "us", "another", "nobody", "unknowable"}
