package txnsession

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/wait"
)

// closeGrace is how long Close waits after its context is done, so that steps that do not
// block complete even if it was already canceled.
const closeGrace = 100 * time.Millisecond

// Close closes the session and frees its resources. It tries once to abort an
// open transaction. If the transaction is prepared or resumed, or its commit or
// abort is unresolved, Close sends nothing and leaves it as it is. Calls in
// progress fail with [ErrClosed]. Legal in every state. Close is idempotent, and
// every call waits for the first to finish.
//
// ctx limits the wait, which is at most 10 s. If ctx is already done, Close still
// has 2 s for its abort, so that a deferred Close(ctx) works after SIGTERM has
// canceled ctx. An error means that the abort failed or that the wait was interrupted.
// The transaction's timeout or the ID's next Initialize then aborts the transaction.
// Close also reports a dropped record, as [Session.Begin] does. The session is closed in any case.
//
// Close logs a warning if it aborts records although nothing has failed and no
// context is done, since a call of Commit is then probably missing.
func (s *Session) Close(ctx context.Context) error {
	s.warnIfCommitIsMissing(ctx)
	ctx, cancel := wait.CloseContext(ctx)
	defer cancel()
	return s.closeWithin(ctx)
}

// recordHolder is the participant that writes the records of a session's producers.
type recordHolder interface{ HasLiveRecords() bool }

// warnIfCommitIsMissing warns if Close(ctx) is about to abort records that the application has shown no sign of
// giving up. kgo's producers outside a transaction need only Flush and Close, so it is easy to omit Commit.
func (s *Session) warnIfCommitIsMissing(ctx context.Context) {
	s.mu.Lock()
	t := s.txn
	isOpen := t != nil && t.stage == stageWorking && !s.closeBegun
	hasFailed := s.err != nil && !errors.Is(s.err, ErrClosed) // closing a producer fails its unsent records
	if !isOpen || hasFailed || t.interruptedLocked() != nil || ctx.Err() != nil {
		s.mu.Unlock()
		return
	}
	participants := t.participants
	s.mu.Unlock()

	for _, p := range participants {
		holder, ok := p.p.(recordHolder)
		hasRecords := ok && holder.HasLiveRecords()
		if hasRecords && s.tc.Warnings().IsDue(commitIsMissing) {
			s.tc.Logger().Log(kgo.LogLevelWarn, commitIsMissing, "transactional_id", s.id)
		}
	}
}

const commitIsMissing = "Close aborts a transaction with records; call Commit first to keep them, or Abort to discard them without this warning"

// closeWithin is Close with ctx as its only time limit.
func (s *Session) closeWithin(ctx context.Context) error {
	const op = "close"
	s.mu.Lock()
	first := !s.closeBegun
	s.closeBegun = true
	s.mu.Unlock()
	if !first {
		if err := awaitClose(ctx, s.closed); err != nil {
			return s.newError(op, 0, false, err)
		}
		return nil
	}
	defer close(s.closed)
	s.beginClosing(ErrClosed)

	// Abort in a goroutine, because a participant's Discard may ignore its context. The
	// session is then closed while Discard is still running.
	var abortErr error
	tried := make(chan struct{})
	s.work.Go(func() {
		defer close(tried)
		abortErr = s.abortOpen(ctx)
	})
	err := awaitClose(ctx, tried)
	if err == nil {
		err = abortErr
	}

	s.mu.Lock()
	t := s.txn
	dropErr := s.takeDroppedLocked()
	s.setState(statemachine.Close, nil)
	s.mu.Unlock()
	abortResult := err
	s.work.Go(func() { // a hook or Settle may block
		s.mu.Lock()
		s.unlockAndNotify()
		if t != nil {
			verdict := t.verdictAtClose(abortResult)
			s.recordOutcome(t, Outcome{verdict, Evidence{Source: "none", Text: "the session was closed"}}, ErrClosed)
		}
	})
	joined := make(chan struct{})
	go func() {
		s.work.Wait()
		close(joined)
	}()
	joinErr := awaitClose(ctx, joined)
	producerErr := s.closeProducer(ctx)
	err = errors.Join(err, joinErr, producerErr, dropErr)
	if s.closeLane != nil {
		s.closeLane()
	}
	if err != nil {
		return s.newError(op, 0, false, err)
	}
	return nil
}

// awaitClose waits for done, until closeGrace after ctx is done.
func awaitClose(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
	}
	select {
	case <-done:
		return nil
	case <-time.After(closeGrace):
		return context.Cause(ctx)
	}
}

// abortOpen waits for the running state-changing call, then tries once to abort the open
// transaction.
func (s *Session) abortOpen(ctx context.Context) error {
	if !s.slot.tryTake() {
		select {
		case s.slot <- struct{}{}:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	defer s.slot.release()
	const op = "close"
	s.mu.Lock()
	t := s.txn
	if t == nil || t.stage == stageEnded || s.kind.Resumed {
		s.mu.Unlock()
		return nil
	}
	switch s.state {
	case StateInTransaction, StateAbortableError:
		d, err := s.beginEndLocked(op, false)
		s.mu.Unlock()
		if err != nil {
			return err
		}
		return s.endWithSlot(ctx, op, t, false, d)
	case StateUninitialized:
		needsEndTxn := t.hasWork && t.ending < committing
		if needsEndTxn && !t.isPrepared() {
			s.mu.Unlock()
			return s.abortAfterFailedInit(ctx, t)
		}
	}
	s.mu.Unlock()
	return nil
}

// abortAfterFailedInit aborts a transaction that a failed Initialize should have
// aborted. If its InitProducerId was applied anyway, there is nothing left to abort.
func (s *Session) abortAfterFailedInit(ctx context.Context, t *transaction) error {
	if s.needsFencingAbort(ctx, t) {
		if r := s.tryFencingAbort(ctx, t); r != nil {
			return r.err
		}
	}
	res, _, err := s.sendEnd(ctx, "close", t, false, nil)
	switch {
	case err != nil:
		return err
	case res.Class == transport.ClassFenced, res.Class == transport.ClassAbortable:
		return nil
	}
	return res.Err
}

// verdictAtClose returns what is certain about t after Close's abort returned err. A
// transaction that was never prepared and has no commit in flight can never be committed.
func (t *transaction) verdictAtClose(err error) Verdict {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	switch {
	case t.isPrepared(), t.ending == commitQueued, t.commitUnresolvedLocked():
		return Unknown
	case !t.hasWork && err == nil:
		return Nothing
	}
	return Aborted
}

// beginClosing interrupts all waits of the session. The contexts of calls and
// transactions are not children of s.closing, which would cost each small transaction a
// dozen allocations.
func (s *Session) beginClosing(cause error) {
	s.cancelClosing(cause)
	s.cancelCall(cause)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.txn != nil {
		s.txn.cancel(cause)
	}
	s.markers.Drop()
}

// closer is a resource that is closed along with its session.
type closer interface {
	Close(ctx context.Context) error
}

// closeProducer closes the producer that producer.For created, if there is one.
func (s *Session) closeProducer(ctx context.Context) error {
	s.mu.Lock()
	p := s.attached.producer
	s.mu.Unlock()
	if p == nil {
		return nil
	}
	return p.Close(ctx)
}
