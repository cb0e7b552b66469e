package member

import (
	"context"
	"sync/atomic"
	"time"
)

// callContexts has the contexts of one call.
type callContexts struct {
	timed     context.Context         // the application's context: see [Call.Ctx]
	live      context.Context         // timed without the CallTimeout, for join; nil if the call shares a deadline
	cancel    context.CancelCauseFunc // cancels both contexts
	stopTimer context.CancelFunc      // frees the timer of timed; nil if the call has none of its own
	shared    *deadline               // the parent of timed; nil if the call shares no deadline
}

// newCallContexts returns the contexts of a call that starts now. A call that may join shares no deadline, because it
// needs a context that outlasts the timeout.
func (m *Member[R]) newCallContexts(mayJoin bool) (c callContexts) {
	timeout := m.cfg.Scheduler.CallTimeout
	if timeout > 0 && !mayJoin {
		c.shared = m.deadlines.acquire()
		c.timed, c.cancel = context.WithCancelCause(c.shared.ctx)
		return c
	}
	c.live, c.cancel = context.WithCancelCause(m.cfg.Contexts.Work)
	c.timed = c.live
	if timeout > 0 {
		c.timed, c.stopTimer = context.WithTimeout(c.live, timeout)
	}
	return c
}

// release cancels the contexts of a call that has returned, and frees their timer unless other calls share it.
func (c callContexts) release() {
	c.cancel(nil)
	if c.stopTimer != nil {
		c.stopTimer()
	}
	if c.shared != nil {
		c.shared.release()
	}
}

// deadlines gives concurrent calls their timeout. Calls that start together share one parent context with a deadline,
// which saves each of them a context, a channel, a map and a timer. Only the driver uses it.
type deadlines struct {
	parent  context.Context
	timeout time.Duration
	latest  *deadline // the deadline that the next call may share; nil before the first call
}

// deadline is the parent context of calls that have started together.
type deadline struct {
	ctx         context.Context
	cancel      context.CancelFunc
	sharedUntil time.Time    // a call that starts after this time needs a new deadline
	users       atomic.Int64 // counts the calls that have not returned, plus one while this is the latest deadline
}

// sharingWindow returns for how long new calls share a deadline, which is the most that a call loses of its timeout.
func (ds *deadlines) sharingWindow() time.Duration { return min(time.Millisecond, ds.timeout/1000) }

// acquire returns the deadline for a call that starts now. The call must release it.
func (ds *deadlines) acquire() *deadline {
	now := time.Now()
	if ds.latest == nil || now.After(ds.latest.sharedUntil) {
		ds.replaceLatest(now)
	}
	ds.latest.users.Add(1)
	return ds.latest
}

func (ds *deadlines) replaceLatest(now time.Time) {
	if ds.latest != nil {
		ds.latest.release()
	}
	d := &deadline{sharedUntil: now.Add(ds.sharingWindow())}
	d.ctx, d.cancel = context.WithDeadline(ds.parent, now.Add(ds.timeout))
	d.users.Store(1)
	ds.latest = d
}

// release frees the context and its timer if the caller was their last user. Any goroutine may call it.
func (d *deadline) release() {
	users := d.users.Add(-1)
	if users == 0 {
		d.cancel()
	}
}
