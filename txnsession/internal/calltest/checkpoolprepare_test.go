package calltest_test

import (
	"context"
	"slices"
	"testing"

	"github.com/ktxn/ktxn/txnsession"
)

// checkPrepareResult requires that Pool.Prepare returns either a transaction or an error.
func checkPrepareResult(t *testing.T, txn txnsession.PreparedTxn, err error) {
	if isZero := txn == (txnsession.PreparedTxn{}); isZero != (err != nil) {
		t.Errorf("wrong result: Pool.Prepare returned %q and %v", txn, err)
	}
}

// prepareIn calls Pool.Prepare with a function that leaves the transaction open, so every error must allow a retry.
func (s *scene) prepareIn(ctx context.Context, pool *txnsession.Pool, work body) (txnsession.PreparedTxn, error) {
	s.seen.note(callPoolPrepare, true)
	isLate := false
	txn, err := pool.Prepare(ctx, func(inner context.Context, session *txnsession.Session) error {
		defer func() { isLate = ctx.Err() != nil }()
		return work(inner, session)
	})
	checkPrepareResult(s.T, txn, err)
	if isLate && err == nil {
		s.Errorf("prepared too late: the context of %v was done before its function returned", txn)
	}
	if txnsession.IsOutcomeUnknown(err) {
		s.Errorf("no retry allowed: Pool.Prepare: %v", err)
	}
	return txn, err
}

// checkPoolPrepares leaves the records to the other checks, which the model tells that a failed call commits none.
func (m *model) checkPoolPrepares() {
	for _, c := range m.calls {
		switch {
		case m.seen.note(callPoolPrepare, c.op == opLeavePrepare):
			m.checkPrepareAllowsRetry(c)
		case c.op == opCommitPrepared:
			m.checkPreparedCommits(c)
		}
	}
}

// checkPrepareAllowsRetry allows an unknown outcome only if the function has called Commit.
func (m *model) checkPrepareAllowsRetry(c *call) {
	isOwnCommit := func(other *call) bool { return other.op == opCommit && other.loan == c.loan }
	hasCommitted := m.seen.note("Pool.Prepare's function has committed", slices.ContainsFunc(m.calls, isOwnCommit))
	if txnsession.IsOutcomeUnknown(c.err) && !hasCommitted {
		m.Errorf("no retry allowed: %v", c)
	}
}

// checkPreparedCommits requires that a committer succeeds if it is in time on a healthy cluster, even after Pool.Close.
func (m *model) checkPreparedCommits(c *call) {
	t := m.subjectOf(c.loan.leave)
	mustCommit := t != nil && c.ended.Sub(t.begin.ended) < m.timeout*9/10 && m.wasHealthyUntil(c.ended)
	if m.seen.note("a prepared transaction had to commit", mustCommit) && c.err != nil {
		m.Errorf("failure without a cause: %v, after %v", c, c.loan.leave)
	}
}
