package calltest_test

import (
	"context"
	"errors"
	"slices"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// loan is one use of a pool's session, by Do, Prepare or Acquire. What the model says of Do applies to Prepare too.
type loan struct {
	session *txnsession.Session
	start   tick  // the last one before the borrower called For
	leave   *call // the end of Do, or Release
}

var errRollback = errors.New("the caller has changed its mind")

// isFunctionsOwn reports whether Do has passed on the error or panic of its function.
func isFunctionsOwn(err error) bool { return errors.Is(err, errRollback) || errors.Is(err, errPanic) }

func (c caller) initializePool() { _ = c.withoutSession().record(opInitializePool, c.pool.Initialize) }
func (c caller) closePool()      { _ = c.withoutSession().record(opClosePool, c.pool.Close) }

func (c caller) releaseStranger() { c.pool.Release(pick(c.dice, nil, c.session)) }

func (c caller) withoutSession() caller {
	c.session, c.producer, c.loan = nil, nil, nil
	return c
}

// holding returns the caller with a session that it has borrowed.
func (c caller) holding(s *txnsession.Session) caller {
	c.session, c.loan = s, &loan{session: s, start: c.lastTick()}
	if p, err := producer.For(s, c.producerOpts()...); err == nil { // it fails if the pool was closed meanwhile
		c.producer = p
		c.handle = c.loan
	}
	return c
}

func (c caller) probePool() {
	made := c.start(&call{op: opPoolErr})
	c.finish(made, c.pool.Err())
}

func (c caller) do() {
	if c.depth < maxDepth {
		c.serve(opLeaveDo, c.pool.Do)
	}
}

// serve records Do or Prepare as two calls, one on each side of its function. It returns the last that it has recorded.
func (c caller) serve(leave op, run transactor) *call {
	ctx := c.newContext()
	enter := c.start(c.withoutSession().newCall(ctx, opEnterDo))
	last := enter
	err := catch(func() error {
		return run(ctx, func(ctx context.Context, s *txnsession.Session) error {
			in := c.holding(s)
			in.ctx, in.dos, in.depth = ctx, append(slices.Clip(c.dos), in.loan), c.depth+1
			enter.session, enter.loan = s, in.loan
			_, enter.before = observe(s)
			c.finish(enter, nil)
			defer func() {
				last = c.start(in.newCall(ctx, leave))
				in.loan.leave = last
			}()
			return in.handleRequest(c)
		})
	})
	c.finish(last, err)
	c.probePool()
	return last
}

// handleRequest is Do's function. outer is the caller of Do.
func (c caller) handleRequest(outer caller) error {
	c.work()
	if c.errs("use the outer producer with the inner context", 6) {
		outer.ctx, outer.dos, outer.depth = c.ctx, c.dos, c.depth
		outer.produceLater()
	}
	switch {
	case c.errs("fail in Do", 4):
		return errRollback
	case c.errs("panic in Do", 8):
		panic(errPanic)
	}
	return nil
}

func (c caller) acquire() (caller, error) {
	ctx := c.newContext()
	made := c.start(c.withoutSession().newCall(ctx, opAcquire))
	s, err := c.pool.Acquire(ctx)
	c.finish(made, err)
	if err != nil {
		return c, err
	}
	return c.holding(s), nil
}

func (c caller) release() {
	c.loan.leave = c.start(c.newCall(context.Background(), opRelease))
	c.pool.Release(c.session)
	c.finish(c.loan.leave, nil)
}

// borrow releases the session in whatever state its calls have left it.
func (c caller) borrow() {
	c, err := c.acquire()
	if err != nil {
		return
	}
	defer c.release()
	if !c.errs("forget Begin", 4) {
		c.begin()
	}
	c.work()
	if !c.errs("forget Commit", 4) {
		pick(c.dice, c.commit, c.commit, c.abort)()
	}
}

// produceLater starts a goroutine that may outlive the transaction, and its Do.
func (c caller) produceLater() {
	if c.depth >= maxDepth {
		return
	}
	c.depth++
	if c.errs("drop the request's context", 4) {
		c.ctx, c.dos = context.Background(), nil
	}
	c.spawn(func() {
		for range 1 + c.intN(3) {
			c.think()
			c.produce()
		}
		if c.errs("Do with the context of an earlier Do", 3) {
			c.do()
		}
	})
}
