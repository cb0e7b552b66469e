package txnsession_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// sessionCall is a method of a session that the tables of docs/reference/errors.md list.
type sessionCall struct {
	name string
	run  func(*txnsession.Session, context.Context) error
}

var (
	beginCall   = sessionCall{"Begin", (*txnsession.Session).Begin}
	commitCall  = sessionCall{"Commit", (*txnsession.Session).Commit}
	abortCall   = sessionCall{"Abort", (*txnsession.Session).Abort}
	prepareCall = sessionCall{"Prepare", func(s *txnsession.Session, ctx context.Context) error {
		_, err := s.Prepare(ctx)
		return err
	}}
)

// situation is what has happened to a session before a call, or happens during the call.
type situation struct {
	text        string
	arrange     func(*bubble.Env) *txnsession.Session
	isCanceled  bool           // the call's context is already canceled
	endTxnFault txntest.Action // what happens to each EndTxn during the call; 0 for nothing
}

// situationTables are the tables of the page, in order.
var situationTables = []struct {
	heading    string
	calls      []sessionCall
	situations []situation
}{
	{"Ending an open transaction", []sessionCall{commitCall, abortCall}, []situation{
		{text: "The context is already canceled.", arrange: openSession, isCanceled: true},
		{text: "The context is already canceled, and the transaction is prepared.", arrange: preparedSession, isCanceled: true},
		{text: "Each request is lost until the deadline.", arrange: openSession, endTxnFault: txntest.CutBefore},
		{text: "Each response is lost until the deadline.", arrange: openSession, endTxnFault: txntest.CutAfter},
		{text: "Each response is lost, and the transaction is prepared.", arrange: preparedSession, endTxnFault: txntest.CutAfter},
		{text: "The transaction has timed out.", arrange: after(openSession, timeOut)},
		{text: "Another session has initialized the ID.", arrange: after(openSession, takeOver)},
		{text: "The ID has expired.", arrange: after(openSession, timeOut, expireID)},
		{text: "Another process has committed the prepared transaction.", arrange: sessionCommittedElsewhere},
	}},
	{"Calls in other situations", []sessionCall{beginCall, prepareCall, commitCall, abortCall}, []situation{
		{text: "`Initialize` has not been called.", arrange: func(e *bubble.Env) *txnsession.Session { return e.NewSession("orders-0") }},
		{text: "A record has failed.", arrange: sessionWithFailedRecord},
		{text: "`SendOffsets` was interrupted.", arrange: after(openSession, interruptSendOffsets)},
		{text: "`Commit` is waiting for its response in another goroutine.", arrange: after(openSession, startCommit)},
		{text: "`Commit` got no response.", arrange: after(openSession, loseResponse(commitCall))},
		{text: "`Abort` got no response.", arrange: after(openSession, loseResponse(abortCall))},
		{text: "`Commit` has succeeded.", arrange: after(openSession, succeed(commitCall))},
		{text: "`Abort` has succeeded.", arrange: after(openSession, succeed(abortCall))},
		{text: "`Commit` has failed with `IsFenced`.", arrange: after(openSession, takeOver, findTakeover)},
		{text: "`Close` has aborted the transaction.", arrange: after(openSession, closeSession)},
		{text: "`Close` has followed a successful `Commit`.", arrange: after(openSession, succeed(commitCall), closeSession)},
		{text: "`Close` has followed a `Commit` that got no response.", arrange: after(openSession, loseResponse(commitCall), closeSession)},
	}},
}

// openSession returns a session whose open transaction has written "tea".
func openSession(e *bubble.Env) *txnsession.Session {
	session := e.Initialized("orders-0")
	e.Begin(session, "tea")
	return session
}

func preparedSession(e *bubble.Env) *txnsession.Session {
	return after(openSession, succeed(prepareCall))(e)
}

func sessionWithFailedRecord(e *bubble.Env) *txnsession.Session {
	session := e.Initialized("orders-0")
	tooLarge := &kgo.Record{Value: make([]byte, 2<<20)}
	require.Error(e.T, e.Begin(session, "tea").ProduceSync(e.T.Context(), tooLarge).FirstErr())
	return session
}

func sessionCommittedElsewhere(e *bubble.Env) *txnsession.Session {
	session := openSession(e)
	prepared, err := session.Prepare(e.T.Context())
	require.NoError(e.T, err)
	resumed, err := txnsession.ResumePrepared(e.Client, prepared)
	require.NoError(e.T, err)
	require.NoError(e.T, resumed.Commit(e.T.Context()))
	return session
}

// sessionEvent is something that happens to a session.
type sessionEvent func(*bubble.Env, *txnsession.Session)

// after returns a function that creates a session and applies the events to it.
func after(create func(*bubble.Env) *txnsession.Session, events ...sessionEvent) func(*bubble.Env) *txnsession.Session {
	return func(e *bubble.Env) *txnsession.Session {
		session := create(e)
		for _, event := range events {
			event(e, session)
		}
		return session
	}
}

func timeOut(e *bubble.Env, _ *txnsession.Session)  { e.Cluster.Advance(2 * time.Minute) }
func takeOver(e *bubble.Env, _ *txnsession.Session) { e.Initialized("orders-0") }

// idExpiration is the cluster's transactional.id.expiration.ms. Only expireID waits that long.
const idExpiration = 10 * time.Second

func expireID(*bubble.Env, *txnsession.Session) {
	time.Sleep(3 * idExpiration) // the bubble's clock
}

func findTakeover(e *bubble.Env, session *txnsession.Session) {
	err := session.Commit(e.T.Context())
	require.True(e.T, txnsession.IsFenced(err), "%v", err)
}

func closeSession(e *bubble.Env, session *txnsession.Session) {
	require.NoError(e.T, session.Close(e.T.Context()))
}

func succeed(call sessionCall) sessionEvent {
	return func(e *bubble.Env, session *txnsession.Session) {
		require.NoError(e.T, call.run(session, e.T.Context()))
	}
}

// loseResponse has the coordinator apply the call's EndTxn, and the call reach its deadline without a response.
func loseResponse(call sessionCall) sessionEvent {
	return func(e *bubble.Env, session *txnsession.Session) {
		err := situation{endTxnFault: txntest.CutAfter}.call(e, session, call)
		require.True(e.T, txnsession.IsOutcomeUnknown(err), "%v", err)
	}
}

func interruptSendOffsets(e *bubble.Env, session *txnsession.Session) {
	lost := e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
	defer lost.Remove()
	offsets := map[string]map[int32]kgo.EpochOffset{"payments": {0: {Epoch: -1, Offset: 1}}}
	require.ErrorIs(e.T, session.SendOffsets(e.Within(time.Second), offsets, txnsession.Unfenced("billing")), context.DeadlineExceeded)
	require.Positive(e.T, lost.Hits())
}

// startCommit starts a Commit that the coordinator applies, and whose response is held until the test ends.
func startCommit(e *bubble.Env, session *txnsession.Session) {
	held := e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay, Times: -1})
	e.T.Cleanup(held.Remove)
	go func() { _ = session.Commit(e.T.Context()) }() // the test makes its own calls meanwhile
	synctest.Wait()
	require.Positive(e.T, held.Hits())
}

// context returns the context for a call in this situation.
func (s situation) context(e *bubble.Env) context.Context {
	ctx, cancel := context.WithTimeout(e.T.Context(), time.Second)
	e.T.Cleanup(cancel)
	if s.isCanceled {
		cancel()
	}
	return ctx
}

// call makes the call in this situation. The network works again afterward.
func (s situation) call(e *bubble.Env, session *txnsession.Session, call sessionCall) error {
	if s.endTxnFault == 0 {
		return call.run(session, s.context(e))
	}
	fault := e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: s.endTxnFault, Times: -1})
	defer fault.Remove()
	err := call.run(session, s.context(e))
	require.Positive(e.T, fault.Hits())
	return err
}

// callResult holds the cells of a row that are observed, as Markdown.
type callResult struct {
	stateBefore, predicates, causes, stateAfter, isVisible string
}

func observeCall(t *testing.T, s situation, call sessionCall) (r callResult) {
	configs := map[string]string{"transactional.id.expiration.ms": strconv.FormatInt(idExpiration.Milliseconds(), 10)}
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := s.arrange(e)
		r.stateBefore = session.State().String()
		err := s.call(e, session, call)
		r.stateAfter = session.State().String()
		r.predicates = predicatesCell(err)
		r.causes = causesCell(err)
		records, readErr := e.Cluster.ReadCommitted(t.Context(), "orders")
		require.NoError(t, readErr)
		r.isVisible = "no"
		if len(records) > 0 {
			r.isVisible = "yes"
			require.False(t, txnsession.IsNotCommitted(err), "%s %s: %v", s.text, call.name, err)
		}
	}, txntest.NumBrokers(1), txntest.KfakeOpts(kfake.BrokerConfigs(configs)))
	return r
}

func predicatesCell(err error) string {
	if err == nil {
		return "returns nil"
	}
	var names []string
	for _, p := range []struct {
		name string
		is   func(error) bool
	}{
		{"IsNotCommitted", txnsession.IsNotCommitted},
		{"IsOutcomeUnknown", txnsession.IsOutcomeUnknown},
		{"IsAbortable", txnsession.IsAbortable},
		{"IsFenced", txnsession.IsFenced},
		{"IsFatal", txnsession.IsFatal},
		{"NeverSent", txnsession.NeverSent},
	} {
		if p.is(err) {
			names = append(names, "`"+p.name+"`")
		}
	}
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ", ")
}

func causesCell(err error) string {
	var names []string
	for _, cause := range []struct {
		name string
		err  error
	}{
		{"`ErrClosed`", txnsession.ErrClosed},
		{"`ErrState`", txnsession.ErrState},
		{"`ErrOutcomeLost`", txnsession.ErrOutcomeLost},
		{"`Canceled`", context.Canceled},
		{"`DeadlineExceeded`", context.DeadlineExceeded},
		{"`ProducerFenced`", kerr.ProducerFenced},
	} {
		if errors.Is(err, cause.err) {
			names = append(names, cause.name)
		}
	}
	return strings.Join(names, ", ")
}

// situationRows makes each call on a cluster of its own. Calls with the same result share a row.
func situationRows(t *testing.T, s situation, calls []sessionCall) string {
	var results []callResult
	names := make(map[callResult][]string)
	for _, call := range calls {
		r := observeCall(t, s, call)
		if !slices.Contains(results, r) {
			results = append(results, r)
		}
		names[r] = append(names[r], "`"+call.name+"`")
	}
	var rows strings.Builder
	lead := fmt.Sprintf("%s | `%s`", s.text, results[0].stateBefore)
	for _, r := range results {
		fmt.Fprintf(&rows, "| %s | %s | %s | %s | `%s` | %s |\n", lead, strings.Join(names[r], ", "), r.predicates, r.causes, r.stateAfter, r.isVisible)
		lead = " | "
	}
	return rows.String()
}

func TestErrorsReferencePage(t *testing.T) {
	const (
		path    = "../docs/reference/errors.md"
		command = "go test ./txnsession -run TestErrorsReferencePage -update"
		marker  = "<!-- the rest is generated by: " + command + " -->\n"
	)
	have, err := os.ReadFile(path)
	require.NoError(t, err)
	introduction, _, hasMarker := strings.Cut(string(have), marker)
	require.True(t, hasMarker, "%s lacks the line %s", path, marker)

	var want strings.Builder
	want.WriteString(introduction + marker)
	for _, table := range situationTables {
		fmt.Fprintf(&want, "\n### %s\n\n", table.heading)
		want.WriteString("| situation | state | call | predicates | matches | state afterward | visible |\n|---|---|---|---|---|---|---|\n")
		for _, s := range table.situations {
			want.WriteString(situationRows(t, s, table.calls))
		}
	}
	if *txnsession.Update {
		require.NoError(t, os.WriteFile(path, []byte(want.String()), 0o600))
		return
	}
	require.Equal(t, want.String(), string(have), "run: %s", command)
}
