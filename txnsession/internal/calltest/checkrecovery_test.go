package calltest_test

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnsession"
)

// checkRecovery requires that no mistake and no fault has done lasting harm. Its transactions are in the history too.
func (w *world) checkRecovery() {
	testkit.Pause(time.Second) // for the requests of calls that were interrupted
	c := w.newCaller().carefully()
	c.checkSessionWorks()
	if !slices.ContainsFunc(w.calls, func(c *call) bool { return c.op == opClosePool }) {
		c.checkPoolIsWhole()
	}
	c.probePool()
}

func (c caller) checkSessionWorks() {
	hasRival := c.hasRival(c.session, never)
	if c.session.State() == txnsession.StateCommitting {
		c.commit() // Begin never resolves a commit
	}
	var err error
	switch state := c.session.State(); state {
	case txnsession.StateFatalError, txnsession.StateClosed:
		return
	case txnsession.StateUninitialized:
		err = c.record(opInitialize, c.session.Initialize)
	case txnsession.StateInTransaction, txnsession.StateAbortableError, txnsession.StateAborting:
		if !c.seen.note("Begin must finish an abort", state == txnsession.StateAborting || c.wasAbortInterrupted()) {
			err = c.record(opAbort, c.session.Abort)
		}
	default:
	}
	if err == nil {
		c.producer = c.newProducer(c.session)
		err = c.commitOneRecord()
	}
	if isFenced := hasRival && txnsession.IsFatal(err); err != nil && !isFenced {
		c.Errorf("stuck session: %v", err)
	}
}

// wasAbortInterrupted reports whether an Abort of the latest transaction ran out of time before it sent anything.
func (c caller) wasAbortInterrupted() bool {
	var lastBegin tick
	for _, made := range c.calls {
		if made.session == c.session && made.op == opBegin && made.err == nil {
			lastBegin = max(lastBegin, made.end)
		}
	}
	return slices.ContainsFunc(c.calls, func(made *call) bool {
		isOfLatest := made.session == c.session && made.start > lastBegin
		return isOfLatest && made.isAcceptedAbort() && made.stateAfter == txnsession.StateAbortableError
	})
}

func (c caller) commitOneRecord() error {
	err := c.record(opBegin, c.session.Begin)
	if c.seen.note("Begin reported a dropped record", reportsDrop(err)) {
		err = c.record(opBegin, c.session.Begin)
	}
	if err != nil {
		return err
	}
	c.work()
	return c.record(opCommit, c.session.Commit)
}

// checkPoolIsWhole holds all sessions at the same time, and commits with each.
func (c caller) checkPoolIsWhole() {
	if err := c.withoutSession().record(opInitializePool, c.pool.Initialize); err != nil {
		c.Errorf("stuck pool: %v", err)
		return
	}
	var borrowers []caller
	for range c.poolSize {
		borrower, err := c.acquire()
		if err != nil {
			c.Errorf("stuck pool: with %+v: %v", c.pool.Stats(), err)
			break
		}
		borrowers = append(borrowers, borrower)
	}
	for _, borrower := range borrowers {
		if err := borrower.commitOneRecord(); err != nil {
			c.Errorf("stuck pool: %v", err)
		}
		borrower.release()
	}
}
