package calltest_test

import (
	"slices"

	"github.com/ktxn/ktxn/txnsession"
)

// checkFailuresHaveACause requires that on a healthy cluster, a transaction fails only for something that happened
// while it was open. So an earlier drop may not fail it, nor a late record of a failed Do.
func (m *model) checkFailuresHaveACause() {
	for _, c := range m.calls {
		if !c.op.flushes() || isFunctionsOwn(c.err) {
			continue
		}
		t := m.subjectOf(c)
		if t == nil || m.seen.note("a transaction had a cause to fail", m.hasCauseToFail(t, c)) {
			continue
		}
		m.seen.note("a transaction had to commit", true)
		if txnsession.IsNotCommitted(c.err) {
			m.Errorf("failure without a cause: %v, in %v", c, t)
		}
	}
}

func (m *model) hasCauseToFail(t *txn, commit *call) bool {
	mayHaveTimedOut := commit.ended.Sub(t.begin.ended) > m.timeout*9/10
	ranOutOfTime := !commit.deadline.After(commit.ended)
	if mayHaveTimedOut || ranOutOfTime || !m.wasHealthyUntil(commit.ended) || m.hasRival(commit.session, commit.end) {
		return true
	}
	isHarmfulCall := func(c *call) bool {
		closesPool := c.op == opClosePool && commit.loan != nil
		return c.start < commit.end && (closesPool || c.op.mayFailCommit() && t.mayHaveMet(c))
	}
	isHarmfulRecord := func(r *record) bool {
		return r.call.start < commit.end && slices.Contains(m.homes[r], t) && m.mayFailTransaction(r, commit)
	}
	return slices.ContainsFunc(m.calls, isHarmfulCall) || slices.ContainsFunc(m.records, isHarmfulRecord)
}

func (m *model) mayFailTransaction(r *record, commit *call) bool {
	ranOutOfTime := !r.call.deadline.After(commit.ended)
	if ranOutOfTime || r.isUnwritable() || r.trap.hasSprung {
		return true
	}
	mayFindBufferFull := m.manualFlushing && m.maxBuffered > 0
	mayFindProducerClosed := slices.ContainsFunc(m.calls, r.mayFindProducerClosedBy)
	return r.dropFailsTransaction() && (mayFindBufferFull || mayFindProducerClosed)
}

// mayFindProducerClosedBy allows for handles: those of a session share a producer until one of them is closed.
func (r *record) mayFindProducerClosedBy(c *call) bool {
	if c.op != opCloseProducer || c.start > r.call.end {
		return false
	}
	mayShareProducer := r.handle != nil && c.session == r.handle.session && c.end > r.handle.start
	return c.producer == r.call.producer || mayShareProducer
}

// hasRival reports whether another session may have taken the transactional ID from s by a tick.
func (h *history) hasRival(s *txnsession.Session, by tick) bool {
	first := slices.IndexFunc(h.calls, func(c *call) bool { return c.op == opInitialize && c.session == s })
	return first >= 0 && slices.ContainsFunc(h.calls, func(c *call) bool {
		isRival := c.op == opInitialize && c.session != s && c.session.TransactionalID() == s.TransactionalID()
		mayActLater := c.err != nil || c.end > h.calls[first].start // an interrupted request may still arrive
		return isRival && mayActLater && c.start < by
	})
}
