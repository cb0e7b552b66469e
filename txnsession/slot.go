package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// slot holds one value for the duration of a state-changing call (Begin, Commit, Close and so on), including
// while that call waits for a broker. It is a channel so that a context can end the wait for it.
type slot chan struct{}

func (sl slot) tryTake() bool {
	select {
	case sl <- struct{}{}:
		return true
	default:
		return false
	}
}

func (sl slot) release() { <-sl }

// take acquires the slot for c; the caller defers releaseSlot. It fails immediately if c
// is not legal, and checks again after waiting, since the state may have changed.
func (s *Session) take(ctx context.Context, c statemachine.Call, op string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isFromEndedDo(ctx) {
		return s.endedDoErrorLocked(op)
	}
	if !s.mayTakeLocked(c) {
		return s.stateErrorLocked(op)
	}
	if s.trySlotLocked(c) {
		return nil
	}
	s.mu.Unlock()
	err := s.awaitSlot(ctx, c, op)
	s.mu.Lock()
	if err == nil && !s.mayTakeLocked(c) {
		err = s.stateErrorLocked(op)
		s.busy = false
		s.op.release()
	}
	return err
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
	if !s.op.tryTake() {
		return false
	}
	s.running, s.busy = c, true
	return true
}

// awaitSlot waits for the slot.
func (s *Session) awaitSlot(ctx context.Context, c statemachine.Call, op string) error {
	select {
	case s.op <- struct{}{}:
	case <-ctx.Done():
		return s.fail(op, isNeverSent, false, context.Cause(ctx))
	case <-s.closing.Done():
		return s.fail(op, isNeverSent, false, ErrClosed)
	}
	s.mu.Lock()
	s.running, s.busy = c, true
	s.mu.Unlock()
	return nil
}

func (s *Session) releaseSlot() {
	defer s.op.release() // even if a hook panics
	s.cancelCall(nil)
	s.mu.Lock()
	s.busy = false
	s.unlockAndNotify()
}

// bound returns a context for the call that holds the slot. It is also canceled when
// Close begins, and by releaseSlot if an application's participant may see it.
func (s *Session) bound(ctx context.Context) context.Context {
	if s.ofCommitter {
		return ctx
	}
	if ctx == context.Background() && !s.hasAppParticipant.Load() {
		return s.closing
	}
	ctx, cancel := context.WithCancelCause(ctx)
	s.callCancel.Store(cancel)
	if s.closing.Err() != nil { // beginClosing may have missed it
		cancel(ErrClosed)
	}
	return ctx
}

// cancelCall cancels the context that bound last returned.
func (s *Session) cancelCall(cause error) {
	var none context.CancelCauseFunc
	if cancel, _ := s.callCancel.Swap(none).(context.CancelCauseFunc); cancel != nil {
		cancel(cause)
	}
}
