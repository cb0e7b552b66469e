package calltest_test

import (
	"context"
	"errors"
	"slices"

	"github.com/ktxn/ktxn/txnsession"
)

// checkPoolErrs requires that only Close stops a pool that has no successor, and that the pool then lends nothing.
func (m *model) checkPoolErrs() {
	for _, probe := range m.calls {
		if !m.seen.note(callPoolErr, probe.op == opPoolErr) {
			continue
		}
		mayBeClosed := slices.ContainsFunc(m.calls, func(c *call) bool { return c.op == opClosePool && c.start < probe.end })
		isClosed := slices.ContainsFunc(m.calls, func(c *call) bool { return c.op == opClosePool && c.end < probe.start })
		lendsLater := slices.ContainsFunc(m.calls, func(c *call) bool { return c.op.borrows() && c.start > probe.end && c.err == nil })
		m.seen.note("Pool.Err was called after a fault", !m.wasHealthyUntil(probe.started))
		if m.seen.note("Pool.Err was called after Close", isClosed) && !errors.Is(probe.err, txnsession.ErrClosed) {
			m.Errorf("stop not reported: %v", probe)
		}
		if probe.err != nil && (!mayBeClosed || lendsLater) {
			m.Errorf("false stop: %v", probe)
		}
	}
}

// checkPoolRuns requires that Err is nil. The pool's later transactions show that this is true.
func (s *scene) checkPoolRuns(pool *txnsession.Pool) {
	s.seen.note(callPoolErr, true)
	if err := pool.Err(); err != nil {
		s.Errorf("false stop: Pool.Err returned %v", err)
	}
}

// checkPoolHasStopped requires that Err reports the cause, and that the pool's other calls fail for it.
func (p *process) checkPoolHasStopped(pool *txnsession.Pool, isCause func(error) bool) {
	if err := pool.Err(); !isCause(err) {
		p.scene.Errorf("stop not reported: Pool.Err in %s returned %v", p.name, err)
	}
	work := func(context.Context, *txnsession.Session) error { return errRollback }
	s, acquireErr := pool.Acquire(p.ctx())
	pool.Release(s)
	_, prepareErr := pool.Prepare(p.ctx(), work)
	for _, err := range []error{acquireErr, prepareErr, pool.Do(p.ctx(), work)} {
		if !isCause(err) {
			p.scene.Errorf("not stopped: a call of the pool in %s returned %v", p.name, err)
		}
	}
}

// checkPoolErr follows a transaction of the writer's pool, which has ended with err.
func (w *writer) checkPoolErr(err error) {
	switch {
	case w == w.h.writer:
		w.h.checkPoolRuns(w.pool)
	case w.h.seen.note("a replaced writer's pool was fenced", txnsession.IsFenced(err)):
		w.checkPoolHasStopped(w.pool, isTakeover)
	}
}

func isTakeover(err error) bool { return txnsession.IsFenced(err) && txnsession.IsFatal(err) }

func matches(target error) func(error) bool {
	return func(err error) bool { return errors.Is(err, target) }
}

// checkConsumerErr requires that Err matches want, which is nil while the consumer can continue.
func (m *member) checkConsumerErr(want error) {
	m.g.seen.note(callConsumerErr, true)
	switch err := m.consumer.Err(); {
	case errors.Is(err, want):
	case want == nil:
		m.g.Errorf("false stop: Consumer.Err in %s returned %v", m.name, err)
	default:
		m.g.Errorf("stop not reported: Consumer.Err in %s returned %v instead of %v", m.name, err, want)
	}
}
