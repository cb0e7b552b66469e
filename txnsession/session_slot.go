package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// slot holds one value for the duration of a state-changing call (Begin, Commit, Close and so on), including
// while that call waits for a broker. It is a channel so that a context can end the wait for it.
type slot chan struct{}

// tryTake takes the slot if it is free, and reports whether it was.
func (sl slot) tryTake() bool {
	select {
	case sl <- struct{}{}:
		return true
	default:
		return false
	}
}

func (sl slot) release() { <-sl }

// noteEndCallLocked records that the application is done adding work to the last transaction. It expects no further
// result for that transaction, so only the log can report a record that is rejected from now on. s.mu is held.
func (s *Session) noteEndCallLocked() {
	if s.txn != nil {
		s.txn.wasEndCalled = true
	}
}

// takeSlot acquires the slot for c; the caller defers releaseSlot. It fails immediately if c
// is not legal, and checks again after waiting, since the state may have changed.
func (s *Session) takeSlot(ctx context.Context, c statemachine.Call, op string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isFromFailedDo(ctx) {
		return s.failedDoErrorLocked(op)
	}
	s.noteEndCallLocked()
	if !s.mayTakeLocked(c) {
		return s.stateErrorLocked(op)
	}
	if s.trySlotLocked(c) {
		return nil
	}
	if err := s.awaitSlotLocked(ctx, c, op); err != nil {
		return err
	}
	if !s.mayTakeLocked(c) {
		err := s.stateErrorLocked(op)
		s.busy = false
		s.slot.release()
		return err
	}
	return nil
}

// mayTakeLocked reports whether c may run now. Begin is legal before it has finished an abort, but
// takes the slot only afterward. s.mu is held.
func (s *Session) mayTakeLocked(c statemachine.Call) bool {
	if c == statemachine.CallBegin && s.state != StateReady {
		return s.state == StateUninitialized && s.beginInitializes
	}
	return s.legalLocked(c)
}

// trySlotLocked takes the slot for c if it is free. s.mu is held.
func (s *Session) trySlotLocked(c statemachine.Call) bool {
	if !s.slot.tryTake() {
		return false
	}
	s.running = c
	s.busy = true
	return true
}

// awaitSlotLocked waits for the slot and takes it for c. It fails if ctx is done or Close begins first.
// s.mu is held, but released during the wait.
func (s *Session) awaitSlotLocked(ctx context.Context, c statemachine.Call, op string) error {
	s.mu.Unlock()
	var interruption error
	select {
	case s.slot <- struct{}{}:
	case <-ctx.Done():
		interruption = context.Cause(ctx)
	case <-s.closing.Done():
		interruption = ErrClosed
	}
	s.mu.Lock()
	if interruption != nil {
		return s.newErrorLocked(op, isNeverSent, false, interruption)
	}
	s.running = c
	s.busy = true
	return nil
}

// releaseSlot ends the call that holds the slot. It cancels that call's context, delivers the pending state
// changes to the hooks, and frees the slot.
func (s *Session) releaseSlot() {
	defer s.slot.release() // even if a hook panics
	s.cancelCall(nil)
	s.mu.Lock()
	s.busy = false
	s.unlockAndNotify()
}

// callContext returns a context for the call that holds the slot. It is also canceled when
// Close begins, and by releaseSlot if an application's participant may see it.
func (s *Session) callContext(ctx context.Context) context.Context {
	if s.ofCommitter {
		return ctx
	}
	if ctx == context.Background() && !s.hasAppParticipant.Load() {
		return s.closing // only Close can cancel the call, so it needs no context of its own
	}
	ctx, cancel := context.WithCancelCause(ctx)
	s.callCancel.Store(cancel)
	if s.closing.Err() != nil { // beginClosing may have missed it
		cancel(ErrClosed)
	}
	return ctx
}

// cancelCall cancels the context that callContext last created.
func (s *Session) cancelCall(cause error) {
	var none context.CancelCauseFunc
	cancel, _ := s.callCancel.Swap(none).(context.CancelCauseFunc)
	if cancel != nil {
		cancel(cause)
	}
}
