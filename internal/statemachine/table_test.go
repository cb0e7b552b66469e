package statemachine_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"pgregory.net/rapid"

	sm "github.com/ktxn/ktxn/internal/statemachine"
)

var update = flag.Bool("update", false, "write the states in docs/reference/errors.md, and docs/internals/state-machine.md instead of comparing it")

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// design lists, independently of the table, the states from which each state may be
// reached.
var design = map[sm.State][]sm.State{
	sm.Uninitialized:  {sm.Initializing},
	sm.Initializing:   {sm.Uninitialized, sm.Ready, sm.Committing, sm.Aborting, sm.AbortableError},
	sm.Ready:          {sm.Initializing, sm.Committing, sm.Aborting, sm.Prepared},
	sm.InTransaction:  {sm.Ready},
	sm.Prepared:       {sm.InTransaction, sm.Initializing},
	sm.Committing:     {sm.InTransaction, sm.Prepared},
	sm.Aborting:       {sm.InTransaction, sm.Prepared, sm.AbortableError},
	sm.AbortableError: {sm.InTransaction, sm.Prepared, sm.Committing, sm.AbortableError},
	sm.FatalError: {
		sm.Uninitialized, sm.Initializing, sm.Ready, sm.InTransaction, sm.Prepared,
		sm.Committing, sm.Aborting, sm.AbortableError, sm.FatalError,
	},
	sm.Closed: sm.States(),
}

func TestTransitionsAreThoseOfTheDesign(t *testing.T) {
	got := make(map[sm.State]map[sm.State]bool)
	for _, from := range sm.States() {
		for _, e := range sm.Events() {
			if to, ok := sm.Next(from, e); ok {
				if got[to] == nil {
					got[to] = make(map[sm.State]bool)
				}
				got[to][from] = true
			}
		}
	}
	for _, to := range sm.States() {
		want := make(map[sm.State]bool)
		for _, from := range design[to] {
			want[from] = true
		}
		require.Equal(t, want, got[to], "ways into %s", to)
	}
}

func TestNextIsTotal(t *testing.T) {
	for s := range 256 {
		for e := range 256 {
			to, ok := sm.Next(sm.State(s), sm.Event(e))
			if !ok {
				require.Equal(t, sm.State(s), to, "a rejected event must not change the state")
			}
		}
	}
	_, ok := sm.Next(sm.State(200), sm.Close)
	require.False(t, ok)
}

func TestClosedIsTerminal(t *testing.T) {
	for _, e := range sm.Events() {
		to, ok := sm.Next(sm.Closed, e)
		require.Equal(t, e == sm.Close, ok, "event %s", e)
		require.Equal(t, sm.Closed, to)
	}
}

// After an unresolved commit no abort is sent, nor the other way round, unless an
// Initialize came in between.
func TestNoAbortFollowsAnUnresolvedCommit(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		s := sm.Uninitialized
		var sent sm.Event // SendCommit or SendAbort
		unresolved := false
		for _, e := range rapid.SliceOfN(rapid.SampledFrom(sm.Events()), 1, 60).Draw(rt, "events") {
			to, ok := sm.Next(s, e)
			if !ok {
				continue
			}
			switch e {
			case sm.SendCommit, sm.SendAbort:
				if unresolved && sent != e {
					rt.Fatalf("%s while %s is unresolved, in %s", e, sent, s)
				}
				sent, unresolved = e, true
			case sm.Ended, sm.Rejected, sm.Initialized, sm.KeptPrepared, sm.Kill, sm.Close, sm.InitFailed:
				unresolved = false
			}
			s = to
		}
	})
}

func TestAllowed(t *testing.T) {
	for _, s := range sm.States() {
		calls := sm.Allowed(s, sm.Kind{})
		if s != sm.Closed {
			require.Contains(t, calls, sm.CallClose, "Close in %s", s)
		}
		for _, c := range sm.Calls() {
			want := false
			for _, a := range calls {
				want = want || a == c
			}
			require.Equal(t, want, sm.May(s, sm.Kind{}, c))
		}
		resumed := sm.Allowed(s, sm.Kind{Resumed: true})
		for _, c := range []sm.Call{sm.CallInitialize, sm.CallInitializeKeepPrepared, sm.CallBegin} {
			require.NotContains(t, resumed, c, "a resumed session in %s", s)
		}
	}
	require.Contains(t, sm.Allowed(sm.Committing, sm.Kind{}), sm.CallInitialize)
	require.NotContains(t, sm.Allowed(sm.Committing, sm.Kind{TwoPhase: true}), sm.CallInitialize)
	require.Contains(t, sm.Allowed(sm.Ready, sm.Kind{TwoPhase: true}), sm.CallInitialize)
	require.NotContains(t, sm.Allowed(sm.Uninitialized, sm.Kind{Open: true}), sm.CallInitializeKeepPrepared)
	require.Contains(t, sm.Allowed(sm.Uninitialized, sm.Kind{}), sm.CallInitializeKeepPrepared)
	require.NotContains(t, sm.Allowed(sm.Committing, sm.Kind{}), sm.CallAbort)
	for _, k := range []sm.Kind{{OffsetsInDoubt: true}, {AcksInDoubt: true}} {
		require.NotContains(t, sm.Allowed(sm.InTransaction, k), sm.CallCommit)
		require.NotContains(t, sm.Allowed(sm.InTransaction, k), sm.CallPrepare)
		require.Contains(t, sm.Allowed(sm.Committing, k), sm.CallCommit)
	}
	work := []sm.Call{sm.CallAddPartitions, sm.CallSendOffsets, sm.CallAddShareAcks}
	require.Subset(t, sm.Allowed(sm.InTransaction, sm.Kind{}), work)
	for _, k := range []struct {
		kind sm.Kind
		want []sm.Call
	}{
		{sm.Kind{GateClosed: true}, nil},
		{sm.Kind{GateClosed: true, OffsetsInDoubt: true}, []sm.Call{sm.CallSendOffsets}},
		{sm.Kind{GateClosed: true, AcksInDoubt: true}, []sm.Call{sm.CallAddShareAcks}},
	} {
		for _, c := range work {
			require.Equal(t, slices.Contains(k.want, c), sm.May(sm.InTransaction, k.kind, c), "%s in %+v", c, k.kind)
		}
	}
	for _, s := range []sm.State{sm.Committing, sm.Aborting, sm.Closed} {
		require.False(t, sm.May(s, sm.Kind{}, sm.CallComplete), s)
		require.True(t, sm.May(s, sm.Kind{WasPrepared: true}, sm.CallComplete), s)
	}
	require.NotContains(t, sm.Allowed(sm.InTransaction, sm.Kind{AcksStaged: true}), sm.CallPrepare)
	require.Contains(t, sm.Allowed(sm.InTransaction, sm.Kind{AcksStaged: true}), sm.CallCommit)
	require.Nil(t, sm.Allowed(sm.State(99), sm.Kind{}))
}

func TestBeginFollowsOnlyARequestedAbort(t *testing.T) {
	statesOf := func(k sm.Kind) []sm.State {
		return slices.DeleteFunc(sm.States(), func(s sm.State) bool { return !sm.May(s, k, sm.CallBegin) })
	}
	requested := []sm.State{sm.Ready, sm.InTransaction, sm.Prepared, sm.Aborting, sm.AbortableError}
	require.Equal(t, []sm.State{sm.Ready, sm.Aborting}, statesOf(sm.Kind{}))
	require.Equal(t, requested, statesOf(sm.Kind{AbortRequested: true}))
	require.Equal(t, requested, statesOf(sm.Kind{AbortRequested: true, TwoPhase: true}))
	require.Equal(t, []sm.State{sm.Uninitialized, sm.Ready, sm.Aborting}, statesOf(sm.Kind{BeginInitializes: true}))
	require.Empty(t, statesOf(sm.Kind{AbortRequested: true, Resumed: true}))
}

func TestNames(t *testing.T) {
	seen := make(map[string]bool)
	for _, s := range sm.States() {
		require.False(t, seen[s.String()], s)
		seen[s.String()] = true
	}
	for _, e := range sm.Events() {
		require.NotEqual(t, "invalid", e.String())
	}
	for _, c := range sm.Calls() {
		require.NotEqual(t, "invalid", c.String())
	}
	require.Equal(t, "in_transaction", sm.InTransaction.String())
	require.Equal(t, "invalid", sm.State(99).String())
	require.Equal(t, "invalid", sm.Event(99).String())
	require.Equal(t, "invalid", sm.Call(99).String())
}

func TestPage(t *testing.T) {
	path := filepath.Join("..", "..", "docs", "internals", "state-machine.md")
	page := render()
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(page), 0o644))
	}
	have, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, page, string(have), "docs/internals/state-machine.md is out of date: run go test ./internal/statemachine -update")
}

func TestErrorsPageListsStates(t *testing.T) {
	const (
		begin = "<!-- generated by: go test ./internal/statemachine -update -->\n\n"
		end   = "\n<!-- the generated part ends here -->\n"
	)
	path := filepath.Join("..", "..", "docs", "reference", "errors.md")
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	before, rest, found := strings.Cut(string(page), begin)
	require.True(t, found, "docs/reference/errors.md lacks %q", begin)
	states, after, found := strings.Cut(rest, end)
	require.True(t, found, "docs/reference/errors.md lacks %q", end)
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(before+begin+renderStates()+end+after), 0o644))
		return
	}
	require.Equal(t, renderStates(), states, "docs/reference/errors.md is out of date: run go test ./internal/statemachine -update")
}

// meaning describes each state for users.
var meaning = map[sm.State]string{
	sm.Uninitialized:  "The session has no usable identity (producer ID and epoch): Initialize has not been called, or returned without one.",
	sm.Initializing:   "The session has requested an identity and is awaiting the response.",
	sm.Ready:          "The session has an identity and no transaction.",
	sm.InTransaction:  "A transaction is open.",
	sm.Prepared:       "Everything is flushed. Only a commit or an abort may follow, here or in another process. A resumed session begins here.",
	sm.Committing:     "A commit was sent and its outcome is not yet known.",
	sm.Aborting:       "An abort was sent and its outcome is not yet known.",
	sm.AbortableError: "The transaction cannot be committed. Abort it, then Begin the next one.",
	sm.FatalError:     "The session is fenced or hit another unrecoverable error. Close it. After `IsFenced`, stop: a new session would fence the successor. Otherwise [see whether to create one](../errors.md#after-a-fatal-error).",
	sm.Closed:         "Close was called, or a resumed session's transaction has ended.",
}

func renderStates() string {
	var b strings.Builder
	b.WriteString("| state | meaning | calls |\n|---|---|---|\n")
	for _, s := range sm.States() {
		names := []string{}
		for _, c := range sm.Allowed(s, sm.Kind{}) {
			names = append(names, c.String())
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s |\n", s, meaning[s], strings.Join(names, ", "))
	}
	b.WriteString("\nAny other call sends nothing and returns an error that names the calls above: `ErrClosed` in `closed`, and otherwise `ErrState`. " +
		"The table is for an ordinary session. The exceptions are:\n\n" +
		"- After a Begin that failed while it reinitialized the session, Begin is also allowed in `uninitialized`, and tries again.\n" +
		"- After an Abort that failed before it sent its request, Begin is also allowed in `in_transaction`, `prepared` and `abortable_error`, unless Commit or Prepare has followed. " +
		"There and in `aborting`, Begin first finishes the abort. It is rejected while another call is running.\n" +
		"- A resumed session never allows Initialize or Begin.\n" +
		"- A session with `TwoPhaseCommit` does not allow Initialize while a commit or abort is unresolved.\n" +
		"- After an Initialize that got no identity while a transaction was open, InitializeKeepPrepared is not allowed.\n" +
		"- If SendOffsets or AddShareAcks was interrupted, its offsets or acknowledgements may be missing from the transaction. Retry the call before Prepare or Commit.\n" +
		"- A transaction with KIP-1289's share acknowledgements cannot be prepared; one with a claim log can.\n" +
		"- Once Commit, Abort or Prepare has begun, the transaction accepts no more work, even if that call was canceled and the transaction is still open. Only interrupted calls may be retried.\n" +
		"- Complete is also allowed while the commit or abort of a prepared transaction is unresolved, and in a resumed session whose transaction has ended.\n")
	return b.String()
}

func render() string {
	var b strings.Builder
	b.WriteString("# Session state machine\n\nThis page is generated from the table in `internal/statemachine` (`go test ./internal/statemachine -update`).\n\n")
	b.WriteString("[Errors](../reference/errors.md#session-states) says what each state means, and which calls it allows.\n")
	b.WriteString("\n## Transitions\n\nRows are states and columns are events. An empty cell means that the event is not allowed in that state.\n\n| |")
	for _, e := range sm.Events() {
		fmt.Fprintf(&b, " %s |", e)
	}
	b.WriteString("\n|---|" + strings.Repeat("---|", len(sm.Events())) + "\n")
	for _, s := range sm.States() {
		fmt.Fprintf(&b, "| **%s** |", s)
		for _, e := range sm.Events() {
			if to, ok := sm.Next(s, e); ok {
				fmt.Fprintf(&b, " %s |", to)
			} else {
				b.WriteString(" |")
			}
		}
		b.WriteString("\n")
	}
	b.WriteString("\n## Events\n\n")
	b.WriteString(strings.Join([]string{
		"- `initialize`: InitProducerId will be sent next; `init_failed`: Initialize returned without an identity; `initialized`: the coordinator assigned an identity; `kept_prepared`: it also preserved the prepared transaction (KIP-939)",
		"- `begin`, `prepare`: Begin or Prepare succeeded",
		"- `send_commit`, `send_abort`: the first EndTxn(commit) or EndTxn(abort) was written to a connection; until then the state is unchanged, and an interrupted call is guaranteed to have had no effect",
		"- `ended`: the EndTxn response, DescribeTransactions or a marker shows how the transaction ended, or there was nothing to commit or abort",
		"- `fail`: part of the work failed, so the transaction must not be committed; `rejected`: the coordinator definitely did not commit",
		"- `kill`: another owner holds the transactional ID, or the coordinator no longer knows the producer ID",
		"- `close`: Close, or the end of a resumed session's transaction",
	}, "\n") + "\n")
	return b.String()
}
