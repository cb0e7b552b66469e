package calltest_test

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/txnsession"
)

// The results of these calls are in the history, where the checks read them.

func (c caller) initialize()   { _ = c.record(opInitialize, c.session.Initialize) }
func (c caller) begin()        { _ = c.record(opBegin, c.session.Begin) }
func (c caller) commit()       { _ = c.record(opCommit, c.session.Commit) }
func (c caller) abort()        { _ = c.record(opAbort, c.session.Abort) }
func (c caller) closeSession() { _ = c.record(opClose, c.session.Close) }

// commitUnlessPooled spares a pool's session, which may be another borrower's by now. No library could tell.
func (c caller) commitUnlessPooled() {
	if c.loan == nil {
		c.commit()
	}
}

// transact runs a transaction on the shared session, although other goroutines use it too.
func (c caller) transact() {
	c = c.mend()
	if err := c.record(opBegin, c.session.Begin); err != nil && !c.errs("ignore Begin's error", 2) {
		return
	}
	c.work()
	if c.oneIn(6) {
		c.abort()
		return
	}
	if err := c.record(opCommit, c.session.Commit); txnsession.IsAbortable(err) {
		c.abort()
	}
}

// giveUp leaves a transaction as a request does whose context has ended before its deferred Abort.
func (c caller) giveUp() {
	c = c.mend()
	c.begin()
	c.work()
	ctx, cancel := context.WithTimeout(c.ctx, pick(c.dice, 0, time.Millisecond))
	defer cancel()
	c.ctx = ctx
	c.abort()
}

// mend does what the session's state asks for. It leaves an unresolved abort to Begin.
func (c caller) mend() caller {
	switch c.session.State() {
	case txnsession.StateUninitialized:
		c.initialize()
	case txnsession.StateAbortableError:
		c.abort()
	case txnsession.StateCommitting:
		c.commit()
	case txnsession.StateInTransaction:
		if c.oneIn(3) { // whoever began it may never end it
			c.commit()
		}
	case txnsession.StateFatalError, txnsession.StateClosed:
		c.replaceSession()
		return c.newCaller()
	default:
	}
	return c
}

func (c caller) replaceSession() {
	if !c.errs("leave the replaced session open", 2) {
		c.closeSession()
	}
	c.session = c.newSession()
	if !c.errs("keep the replaced session's producer", 2) {
		c.replaceProducer()
	}
	c.initialize()
}

func (c caller) replaceProducer() { c.newProducer(c.session) }
