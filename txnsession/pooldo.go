package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// endGrace is how long Do waits for a commit after its context is done, and for an abort.
const endGrace = 10 * time.Second

// Do runs fn in a transaction of its own. It acquires a session, begins, calls fn once,
// commits and releases the session. If fn returns an error or panics, Do aborts the
// transaction, and then returns that error or continues to panic. fn must not end the
// transaction, or keep the session for later use. To write records in fn, get the
// session's producer with producer.For.
//
// A nil error means committed. After [IsOutcomeUnknown] the pool keeps trying to
// commit, so the records may still appear. After any other error they never do,
// and the caller may retry. The errors of [Pool.Acquire] apply.
//
// If ctx is done before fn returns, the transaction is aborted. Once the commit
// has started, Do waits for it for up to 10 s after ctx is done, so that a request
// timeout or a client's disconnect does not make the outcome unknown. An abort
// that outlasts ctx or 10 s continues in the background.
func (p *Pool) Do(ctx context.Context, fn func(context.Context, *Session) error) error {
	if fn == nil {
		return &Error{Op: "do", Err: errors.New("the function is nil"), flags: isNeverSent}
	}
	s, err := p.acquire(ctx, false)
	if err != nil {
		return err
	}
	defer p.release(s, false)
	if err := s.Begin(ctx); err != nil {
		return err
	}
	defer s.abortIfOpen(ctx)
	if err := fn(ctx, s); err != nil {
		return err
	}
	err = s.commitDespiteCancel(ctx)
	if e, ok := errors.AsType[*Error](err); ok && s.State() == StateInTransaction {
		// No commit was sent, and the caller cannot send one any more.
		return &Error{Op: e.Op, TransactionalID: s.id, State: e.State, Err: e.Err, flags: isNotCommitted | isNeverSent}
	}
	return err
}

// commitDespiteCancel commits unless ctx is already done. It is interrupted only endGrace
// after ctx is.
func (s *Session) commitDespiteCancel(ctx context.Context) error {
	if ctx.Err() != nil && s.State() == StateInTransaction {
		return s.fail("commit", isNotCommitted|isNeverSent, false, context.Cause(ctx))
	}
	graceful, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(endGrace):
			cancel(fmt.Errorf("%w, and the commit did not finish in another %v", context.Cause(ctx), endGrace))
		case <-graceful.Done():
		}
	})
	defer stop()
	return s.Commit(graceful)
}

// abortIfOpen aborts a transaction that no commit was sent for. Release completes an abort
// that fails here.
func (s *Session) abortIfOpen(ctx context.Context) {
	if state := s.State(); ctx.Err() == nil && (state == StateInTransaction || state == StateAbortableError) {
		ctx, cancel := context.WithTimeout(ctx, endGrace)
		defer cancel()
		_ = s.Abort(ctx)
	}
}
