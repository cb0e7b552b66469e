package calltest_test

import (
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// model is what the history and the topics say about each transaction.
type model struct {
	*world
	txns      []*txn
	committed map[*record]*kgo.Record // as the consumer has read them
	homes     map[*record][]*txn      // the transactions that may have been open during a record's call
}

// txn is one transaction. Its begin is a call that succeeded.
type txn struct {
	begin *call

	earliestStart tick // it was not open before this
	earliestEnd   tick // from the end of begin until this, it was open to new work unless it had failed
	latestEnd     tick // it was not open to new work after this
	replaced      tick // another transaction of the session had begun by this

	mayBeCommitted bool  // a commit may have been sent
	isCommitted    bool  // a call has said so, or the consumer has read one of its records
	denial         *call // has said that it is not committed
}

func (t *txn) String() string { return "the transaction of " + t.begin.String() }

func newModel(w *world, committed []*kgo.Record) *model {
	m := &model{world: w, committed: make(map[*record]*kgo.Record), homes: make(map[*record][]*txn)}
	m.txns = transactionsOf(w.calls)
	for _, c := range w.calls {
		m.applyResult(c)
	}
	for _, read := range committed {
		m.identify(read)
	}
	for _, r := range w.records {
		homes := m.txnsWhere(func(t *txn) bool { return t.mayHaveTaken(r) })
		if m.homes[r] = homes; len(homes) == 1 && m.committed[r] != nil {
			homes[0].isCommitted = true
		}
	}
	return m
}

func transactionsOf(calls []*call) []*txn {
	var txns []*txn
	for _, begin := range calls {
		if !begin.op.begins() || begin.err != nil || begin.session == nil {
			continue
		}
		t := &txn{begin: begin, earliestStart: begin.start, earliestEnd: never, latestEnd: never, replaced: never}
		for _, c := range calls {
			if c.session == begin.session && c != begin {
				t.narrow(c)
			}
		}
		txns = append(txns, t)
	}
	return txns
}

// narrow uses another call of the session to bound when the transaction was open.
func (t *txn) narrow(c *call) {
	sameHolder := c.loan == t.begin.loan
	if isEarlierLoansEnd := !sameHolder && c.loan != nil && c == c.loan.leave && c.start < t.begin.end; isEarlierLoansEnd {
		t.earliestStart = max(t.earliestStart, c.start)
	}
	if sameHolder && c.op.ends() && c.end > t.begin.start {
		t.earliestEnd = min(t.earliestEnd, c.start)
	}
	isSuccessor := c.op.begins() && c.err == nil && (c.start > t.begin.end || !sameHolder && c.end > t.begin.end)
	if isSuccessor {
		t.replaced = min(t.replaced, c.end)
	}
	if isSuccessor || c.start > t.begin.end && c.leftNothingOpen() {
		t.latestEnd = min(t.latestEnd, c.end)
	}
}

// leftNothingOpen reports whether the session had no transaction for new records when c returned. A failed transaction
// counts as open until Abort, because its Commit reports the records that it turns away. For the same reason, that
// of a failed session counts as open until the program tries to end it, or to start another.
func (c *call) leftNothingOpen() bool {
	if c.stateAfter == txnsession.StateAbortableError {
		return c.isAcceptedAbort()
	}
	if c.stateAfter == txnsession.StateFatalError {
		return c.op.ends() || c.op.begins() || c.op == opInitialize
	}
	return c.stateAfter != txnsession.StateInTransaction
}

func (c *call) isAcceptedAbort() bool {
	return c.op == opAbort && !errors.Is(c.err, txnsession.ErrState)
}

// mayHaveMet reports whether t may have been its session's latest transaction during c.
func (t *txn) mayHaveMet(c *call) bool {
	return c.session == t.begin.session && t.earliestStart < c.end && c.start < t.replaced
}

// mayHaveTaken reports whether r may belong to t.
func (t *txn) mayHaveTaken(r *record) bool {
	if r.isOfFailedDo() && (r.do != t.begin.loan || r.call.start > r.do.leave.end) {
		return false
	}
	return t.mayHaveMet(r.call) && r.call.start < t.latestEnd
}

// wasOpenThroughout reports whether nobody had begun to end t when c returned.
func (t *txn) wasOpenThroughout(c *call) bool { return t.begin.end < c.start && c.end < t.earliestEnd }

func (m *model) txnsWhere(keep func(*txn) bool) []*txn {
	return slices.DeleteFunc(slices.Clone(m.txns), func(t *txn) bool { return !keep(t) })
}

// subjectsOf returns the transactions that a call's result may be about.
func (m *model) subjectsOf(c *call) []*txn {
	return m.txnsWhere(func(t *txn) bool { return t.begin.loan == c.loan && t.mayHaveMet(c) })
}

// subjectOf returns the transaction that a call's result is certainly about, or nil.
func (m *model) subjectOf(c *call) *txn {
	if subjects := m.subjectsOf(c); len(subjects) == 1 && subjects[0].begin.end < c.start {
		return subjects[0]
	}
	return nil
}

// applyResult takes the library at its word. The checks then compare that with the topics.
func (m *model) applyResult(c *call) {
	if c.op == opCommitPrepared {
		m.applyCommitterResult(c)
		return
	}
	if mayHaveSentCommit(c) {
		for _, t := range m.subjectsOf(c) {
			t.mayBeCommitted = true
		}
	}
	if invitesRetry(c) {
		for _, t := range m.txnsWhere(func(t *txn) bool { return t.begin.loan == c.loan }) {
			t.denial = c // also of a transaction that the function has ended itself
		}
	}
	t := m.subjectOf(c)
	switch {
	case t == nil:
	case c.op.commits() && c.err == nil:
		t.isCommitted = true
	case deniesCommit(c):
		t.denial = c
	}
}

// applyCommitterResult applies the result to the transaction that the loan's Pool.Prepare has returned.
func (m *model) applyCommitterResult(c *call) {
	for _, t := range m.subjectsOf(c.loan.leave) {
		t.mayBeCommitted = true
	}
	t := m.subjectOf(c.loan.leave)
	switch {
	case t == nil:
	case c.err == nil:
		t.isCommitted = true
	case txnsession.IsNotCommitted(c.err):
		t.denial = c
	}
}

func mayHaveSentCommit(c *call) bool {
	switch c.op {
	case opCommit:
		return !txnsession.NeverSent(c.err) && !txnsession.IsNotCommitted(c.err)
	case opLeaveDo:
		return c.err == nil || txnsession.IsOutcomeUnknown(c.err)
	default:
		return false
	}
}

// invitesRetry reports whether c is a Do or Pool.Prepare whose error says that none of its records will appear.
func invitesRetry(c *call) bool {
	endsRequest := c.op == opLeaveDo || c.op == opLeavePrepare
	if !endsRequest || c.err == nil || errors.Is(c.err, errPanic) {
		return false
	}
	return !txnsession.IsOutcomeUnknown(c.err) || txnsession.IsNotCommitted(c.err) || txnsession.NeverSent(c.err)
}

func deniesCommit(c *call) bool {
	switch c.op {
	case opCommit:
		return txnsession.IsNotCommitted(c.err)
	case opAbort:
		return c.err == nil || txnsession.IsNotCommitted(c.err)
	default:
		return false
	}
}

// wasHealthyUntil reports whether no fault had begun by then.
func (w *world) wasHealthyUntil(at time.Time) bool {
	return w.firstFault.IsZero() || at.Before(w.firstFault)
}
