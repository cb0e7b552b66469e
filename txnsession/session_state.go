package txnsession

import (
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
)

// State is the state of a session. The [state reference] lists the calls that are legal in
// each state.
//
// [state reference]: https://github.com/ktxn/ktxn/blob/main/docs/reference/errors.md#session-states
type State uint8

// The states of a session: those of Kafka's transaction manager, and
// StateClosed.
const (
	StateUninitialized  State = iota // no producer ID yet, or Initialize failed
	StateInitializing                // Initialize is running
	StateReady                       // Begin may be called
	StateInTransaction               // a transaction is open
	StatePrepared                    // flushed by Prepare, or resumed: the transaction can only be ended
	StateCommitting                  // a commit was sent and is not resolved
	StateAborting                    // an abort was sent and is not resolved
	StateAbortableError              // the transaction can only be aborted
	StateFatalError                  // the session is unusable; see IsFatal before you create another
	StateClosed                      // Close was called, or a resumed session's transaction has ended
)

// String returns the state's name, such as "in_transaction".
func (s State) String() string { return statemachine.State(s).String() }

// StateChange is one state transition of a session, as passed to
// [HookStateChange].
type StateChange struct {
	TransactionalID string
	From, To        State
	ProducerID      int64
	ProducerEpoch   int16
	Err             error // why, if To is an error state
}

// HookStateChange is called after each state transition of a session, in order.
// Register it with netclient.WithHooks. It must be fast. It may read the
// session, but must not call its methods that block.
type HookStateChange interface {
	OnStateChange(StateChange)
}

// HookSessionChange is like [HookStateChange], but is also passed the session. Use it to
// distinguish sessions that have the same transactional ID. The session may already be in
// a later state.
type HookSessionChange interface {
	OnSessionChange(s *Session, change StateChange)
}

// OpenSince returns when the open transaction was begun or resumed. It is zero if there is
// none, if the transaction has sent nothing yet, or if the session has failed for good or is
// closed. It does not block.
func (s *Session) OpenSince() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.txn
	isOpen := t != nil && t.hasWork && t.stage != stageEnded
	if !isOpen || s.state == StateFatalError || s.state == StateClosed {
		return time.Time{}
	}
	return t.began
}

// setState applies the event e, and queues the change for unlockAndNotify. err is the cause if e is a failure.
// If the transition table does not have e in the present state, as after a concurrent Close, setState changes
// nothing and returns false. s.mu is held.
func (s *Session) setState(e statemachine.Event, err error) bool {
	from := s.state
	to, ok := statemachine.Next(statemachine.State(from), e)
	if !ok {
		return false
	}
	s.state = State(to)
	if s.txn != nil && (e == statemachine.Fail || e == statemachine.Rejected) {
		s.txn.failed = true
	}
	switch e {
	case statemachine.Fail:
		if s.err == nil || from != StateAbortableError { // keep the transaction's first failure
			s.err = err
		}
	case statemachine.Kill, statemachine.Rejected, statemachine.InitFailed:
		s.err = err
	case statemachine.Close: // later calls still report an unknown outcome
	default:
		s.err = nil
	}
	hasListener := s.hasStateHook || s.tc.Logger().Level() >= kgo.LogLevelDebug
	if hasListener && from != s.state {
		s.changes = append(s.changes, StateChange{
			TransactionalID: s.id, From: from, To: s.state,
			ProducerID: s.ident.ID, ProducerEpoch: s.ident.Epoch, Err: s.err,
		})
	}
	return true
}

// unlockAndNotify releases s.mu and delivers pending state changes to the hooks, in order
// and by one goroutine at a time.
func (s *Session) unlockAndNotify() {
	if s.notifying || len(s.changes) == 0 {
		s.mu.Unlock()
		return
	}
	s.notifying = true
	for len(s.changes) > 0 {
		changes := s.changes
		s.changes = nil
		s.mu.Unlock()
		s.notifyAll(changes)
		s.mu.Lock()
	}
	s.notifying = false
	s.mu.Unlock()
}

// notifyAll passes changes to the hooks. If one panics and the application recovers, later changes are still delivered.
func (s *Session) notifyAll(changes []StateChange) {
	hasReturned := false
	defer func() {
		if !hasReturned {
			s.mu.Lock()
			s.notifying = false
			s.mu.Unlock()
		}
	}()
	for _, c := range changes {
		s.notify(c)
		transport.CallHooks(s.tc, func(h HookSessionChange) { h.OnSessionChange(s, c) })
	}
	hasReturned = true
}

// notify passes c to each HookStateChange, and logs it.
func (s *Session) notify(c StateChange) {
	transport.CallHooks(s.tc, func(h HookStateChange) { h.OnStateChange(c) })
	s.tc.Logger().Log(kgo.LogLevelDebug, "transaction session changed state",
		"transactional_id", c.TransactionalID, "from", c.From.String(), "to", c.To.String(),
		"producer_id", c.ProducerID, "producer_epoch", c.ProducerEpoch, "err", c.Err)
}
