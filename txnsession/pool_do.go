package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// endGrace is how long Do waits for a commit after its context is done, and for an abort.
const endGrace = 10 * time.Second

// Do runs fn in a transaction of its own. It acquires a session, begins, calls fn once,
// commits and releases the session. If fn returns an error or panics, Do aborts the
// transaction, and then returns that error or continues to panic. To write records in fn,
// get the session's producer with producer.For.
//
// fn must wait for its goroutines, and must not keep the session or the producer for later
// use. Once Do has failed, the producer that fn got from For rejects records that come with
// fn's context, or one derived from it. The session's own calls reject such a context too,
// unless it is passed to Do or Acquire again. Any other late work joins the transaction of
// whichever request has the session by then.
//
// A nil error means committed. After [IsOutcomeUnknown] the records may still appear,
// usually because the pool keeps trying to commit. After any other error they never do,
// and the caller may retry. The errors of [Pool.Acquire] apply.
//
// For a two-phase commit, use [Pool.Prepare] instead.
//
// fn should leave the end of the transaction to Do. If it has committed and returns nil, so
// does Do. If it has aborted and returns nil, Do's error is [IsNotCommitted]. If fn
// returns an error although records are or may be committed, Do's error wraps fn's and is
// [IsOutcomeUnknown], because a retry is not safe. That includes any error after Prepare: fn
// may have saved the transaction, so Do leaves it open for a committer or its timeout, and
// logs a warning unless it is empty. If you know that nothing was saved, call Abort before you return the error.
//
// If ctx is done before fn returns, the transaction is aborted. Once the commit
// has started, Do waits for it for up to 10 s after ctx is done, so that a request
// timeout or a client's disconnect does not make the outcome unknown. An abort
// that outlasts ctx or 10 s continues in the background.
//
// A partition below its minimum ISR ties up each ID that has written to it, until it accepts
// that transaction's marker. A later Do that gets such an ID waits, whatever its partitions.
func (p *Pool) Do(ctx context.Context, fn func(context.Context, *Session) error) error {
	if fn == nil {
		return &Error{Op: "do", Err: errors.New("the function is nil"), flags: isNeverSent}
	}
	return p.serve(ctx, fn, func(ctx context.Context, s *Session) error { return s.commitRequest(ctx) })
}

// serve runs one call of Do or Prepare. finish commits or prepares the transaction after fn has returned nil.
func (p *Pool) serve(ctx context.Context, fn, finish func(context.Context, *Session) error) error {
	s, err := p.acquire(ctx, false)
	if err != nil {
		return err
	}
	defer p.release(s, false)
	ctx, request := s.lendToDo(ctx)
	hasFailed := true // also if fn panics
	defer func() { request.hasFailed.Store(hasFailed) }()
	err = s.runRequest(ctx, fn, finish)
	hasFailed = err != nil
	return err
}

// runRequest runs the transaction of a Do or Prepare that has acquired s.
func (s *Session) runRequest(ctx context.Context, fn, finish func(context.Context, *Session) error) error {
	if err := s.Begin(ctx); err != nil {
		return err
	}
	defer s.abortIfOpen(ctx)
	hasSucceeded := false // also if fn panics
	defer func() {
		if !hasSucceeded {
			s.warnIfLeftPrepared()
		}
	}()
	commitsBefore := s.commitCount()
	err := fn(ctx, s)
	if err == nil {
		err = finish(ctx, s)
	}
	hasSucceeded = err == nil
	invitesRetry := err != nil && (!IsOutcomeUnknown(err) || IsNotCommitted(err) || NeverSent(err))
	if invitesRetry && s.mayHaveCommitted(commitsBefore) {
		return s.unsafeToRetry(err)
	}
	return err
}

// commitRequest commits the transaction of a Do whose function has returned nil. If the function has ended the
// transaction itself, the result is that of its outcome.
func (s *Session) commitRequest(ctx context.Context) error {
	s.mu.Lock()
	isCommitted := s.txn.hasEndedAsLocked(true)
	s.mu.Unlock()
	if isCommitted {
		return nil
	}
	err := s.commitDespiteCancel(ctx)
	e, ok := errors.AsType[*Error](err)
	if !ok {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch t := s.txn; {
	case s.state == StateInTransaction:
		// No commit was sent, and the caller cannot send one any more.
		return &Error{Op: e.Op, TransactionalID: s.id, State: e.State, Err: e.Err, flags: isNotCommitted | isNeverSent}
	case s.state == StateReady && t.hasEndedAsLocked(false) && NeverSent(err):
		return &Error{Op: "do", TransactionalID: s.id, State: e.State, Err: errAbortedInDo, flags: isNotCommitted | isNeverSent}
	}
	return err
}

var errAbortedInDo = &messageError{"the function has aborted the transaction, and returned nil", []error{ErrState}}

// commitCount returns how many transactions with work the session has committed.
func (s *Session) commitCount() uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.commits
}

// mayHaveCommitted reports whether the session has committed a transaction since commitCount returned before, or
// its last transaction may yet be committed.
func (s *Session) mayHaveCommitted(before uint32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.txn
	switch {
	case s.commits != before:
		return true
	case s.busy && s.running == statemachine.CallCommit:
		return true
	case s.state == StatePrepared:
		return true
	case !t.hasWork, s.state == StateAbortableError:
		return false
	}
	return t.mayBeCommittedLocked()
}

// unsafeToRetry returns the error of a Do that has failed with cause, although its function has committed or
// prepared a transaction, or has sent a commit that the pool will repeat.
func (s *Session) unsafeToRetry(cause error) error {
	text := fmt.Sprintf("txnsession: do: do not retry, because records of %q are or may yet be committed: %v", s.id, cause)
	f := isUnknown | isClassified | flagsOf(cause)&(isFatal|isFenced)
	flagged := &Error{Op: "do", TransactionalID: s.id, State: s.State(), Err: cause, flags: f}
	return &messageError{text, []error{flagged}}
}

// commitDespiteCancel commits unless ctx is already done. It is interrupted only endGrace
// after ctx is.
func (s *Session) commitDespiteCancel(ctx context.Context) error {
	if ctx.Err() != nil && s.State() == StateInTransaction {
		return s.newError("commit", isNotCommitted|isNeverSent, false, context.Cause(ctx))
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
	if ctx.Err() == nil && s.isUndecided() {
		ctx, cancel := context.WithTimeout(ctx, endGrace)
		defer cancel()
		_ = s.Abort(ctx)
	}
}

// warnIfLeftPrepared logs a transaction that a failed Do can neither commit nor abort.
func (s *Session) warnIfLeftPrepared() {
	s.mu.Lock()
	staysOpen := s.state == StatePrepared && s.txn.hasWork
	s.mu.Unlock()
	if staysOpen {
		s.tc.Logger().Log(kgo.LogLevelWarn, "Do has failed after Prepare; the transaction may have been saved, so it stays open "+
			"and blocks consumers until a committer or its timeout ends it; call Abort in Do's function if nothing was saved",
			"transactional_id", s.id)
	}
}

// isUndecided reports whether s has a transaction that is neither prepared nor being ended.
func (s *Session) isUndecided() bool {
	state := s.State()
	return state == StateInTransaction || state == StateAbortableError
}
