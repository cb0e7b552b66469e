package calltest_test

import (
	"context"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// kind is a row of a table of calls.
type kind struct {
	weight int
	habit  string // if set, only the programs with this habit make the call
	call   func(caller)
}

// topCalls are those of a goroutine that holds no session of the pool.
func topCalls() []kind {
	return []kind{
		{12, "", caller.transact},
		{12, "", caller.do},
		{5, "", caller.prepare},
		{4, "", caller.borrow},
		{2, "", caller.probePool},
		{3, "Initialize at any time", caller.initialize},
		{6, "Begin at any time", caller.begin},
		{6, "Commit at any time", caller.commit},
		{3, "Abort at any time", caller.abort},
		{10, "produce at any time", caller.produce},
		{2, "Flush at any time", caller.flush},
		{1, "close the session", caller.closeSession},
		{2, "close the producer", caller.closeProducer},
		{1, "replace the session", caller.replaceSession},
		{2, "replace the producer", caller.replaceProducer},
		{1, "", caller.initializePool},
		{1, "release a session that is not the pool's", caller.releaseStranger},
	}
}

// workCalls are those of a goroutine that has begun a transaction.
func workCalls() []kind {
	return []kind{
		{30, "", caller.produce},
		{4, "", caller.think},
		{3, "Flush in a transaction", caller.flush},
		{5, "leave a goroutine behind", caller.produceLater},
		{2, "Do in a transaction", caller.do},
		{1, "Pool.Prepare in a transaction", caller.prepare},
		{1, "", caller.probePool},
		{2, "Commit early", caller.commit},
		{1, "Abort early", caller.abort},
		{1, "Begin again", caller.begin},
		{1, "close the producer in a transaction", caller.closeProducer},
		{1, "close the session in a transaction", caller.closeSession},
	}
}

// promiseCalls are those of a promise.
func promiseCalls() []kind {
	return []kind{
		{30, "", func(caller) {}},
		{6, "produce in a promise", caller.produce},
		{2, "block in a promise", caller.blockPromise},
		{1, "Flush in a promise", caller.flush},
		{1, "Commit in a promise", caller.commitUnlessPooled},
	}
}

// caller is a place in the program, with what is in scope there. A nested place gets a copy.
type caller struct {
	*world
	ctx      context.Context //nolint:containedctx // the context that is in scope
	dos      []*loan         // the calls of Do that ctx comes from, innermost last
	session  *txnsession.Session
	producer *producer.Producer // need not be session's
	handle   *loan              // in which For has returned producer; nil for a shared producer
	loan     *loan              // of session; nil for the shared one

	depth     int  // of nested calls of Do, promises and goroutines
	inPromise bool // calls that wait for promises cannot succeed here
	isCareful bool // makes no mistake
}

const maxDepth = 3

// newCaller returns a caller with the session and the producer that are shared now.
func (w *world) newCaller() caller {
	w.mu.Lock()
	defer w.mu.Unlock()
	return caller{
		world: w, ctx: context.Background(),
		session: w.sessions[len(w.sessions)-1], producer: w.producers[len(w.producers)-1],
	}
}

func (c caller) carefully() caller {
	c.isCareful = true
	return c
}

// errs reports whether the caller makes the named mistake now.
func (c caller) errs(habit string, oneIn int) bool { return !c.isCareful && c.sometimes(habit, oneIn) }

// run is the body of a goroutine.
func (c caller) run() {
	for range 4 + c.intN(12) {
		c.newCaller().draw(topCalls())
		c.think()
	}
	if c.errs("give up the last transaction", 2) {
		c.newCaller().giveUp()
	}
	if c.errs("close the pool", 8) {
		c.closePool()
	}
}

// draw makes one of the calls.
func (c caller) draw(kinds []kind) {
	kinds = slices.DeleteFunc(kinds, func(k kind) bool { return k.habit != "" && !c.hasHabit(k.habit) })
	total := 0
	for _, k := range kinds {
		total += k.weight
	}
	n := c.intN(total)
	for _, k := range kinds {
		if n -= k.weight; n < 0 {
			k.call(c)
			return
		}
	}
}

// work is the body of a transaction.
func (c caller) work() {
	if c.isCareful {
		c.produce()
		return
	}
	for range c.intN(7) {
		c.draw(workCalls())
	}
}

// think pauses for a round time, so that goroutines often wake together and race.
func (c caller) think() {
	const ms = time.Millisecond
	d := pick(c.dice, 0, 0, ms, ms, 2*ms, 5*ms, 10*ms, 50*ms, 1000*ms)
	if c.errs("outlast the transaction timeout", 100) {
		d = c.timeout + time.Second
	}
	testkit.Pause(d)
}

// patience is the timeout of a live context. It outlasts all faults, and the minute after which a wait is logged.
const patience = 100 * time.Second

// newContext returns a live, short or dead context.
func (c caller) newContext() context.Context {
	timeout := patience
	switch {
	case c.errs("dead context", 25):
		timeout = 0
	case c.inPromise, c.errs("short context", 8):
		timeout = pick(c.dice, time.Millisecond, 3*time.Millisecond, 12*time.Millisecond, 2*time.Second)
	}
	ctx, cancel := context.WithTimeout(c.ctx, timeout)
	c.Cleanup(cancel)
	return ctx
}

// newCall describes a call of the caller's session.
func (c caller) newCall(ctx context.Context, o op) *call {
	deadline, _ := ctx.Deadline()
	return &call{op: o, session: c.session, loan: c.loan, deadline: deadline}
}

// record makes a call with a new context, and adds it to the history.
func (c caller) record(o op, fn func(context.Context) error) error {
	ctx := c.newContext()
	made := c.newCall(ctx, o)
	made.producer = c.producer
	c.start(made)
	err := fn(ctx)
	c.finish(made, err)
	return err
}
