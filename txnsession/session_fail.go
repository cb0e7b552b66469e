package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/txn/owner"
)

// mayBeFence reports whether err is one of the codes with which a broker rejects the
// producer ID or epoch. They do not prove a takeover: the coordinator bumps the epoch
// itself when it aborts a timed-out transaction, and it may have forgotten the
// transactional ID.
func mayBeFence(err error) bool {
	return errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch) ||
		errors.Is(err, kerr.InvalidProducerIDMapping)
}

// These errors have the same advice. Both match PRODUCER_FENCED, because docs/errors.md tells programs to test for that.
var (
	// errOwnerUnknown is the cause for owner.Unknowable. It stops a pool.
	errOwnerUnknown = &messageError{"cannot tell whether the transaction has timed out or another session has taken over, " +
		"or a request of this client has arrived late" + ownerAdvice, []error{kerr.ProducerFenced}}
	// errEpochRejected is the cause if a session cannot continue although a further query may identify the owner.
	errEpochRejected = &messageError{"the coordinator rejected the producer epoch, " +
		"but has not reported another owner" + ownerAdvice, []error{kerr.ProducerFenced}}
)

const ownerAdvice = "; create a new session or pool only if no newer process may be using the transactional ID, since that would fence it"

// explained returns an error that has the text of why, and the error code of rejection.
func explained(why, rejection error) error {
	return &messageError{fmt.Sprintf("%v: %v", why, rejection), []error{rejection, why}}
}

// ownerAfter looks up the owner if err may indicate fencing. If that is inconclusive it
// returns owner.Unclear: the transaction becomes abortable, and Abort checks again.
func (s *Session) ownerAfter(ctx context.Context, t *transaction, err error) owner.Who {
	if !mayBeFence(err) {
		return owner.Unclear
	}
	who, ours, _ := s.whoOwns(ctx, t.ident)
	if who == owner.Us && ours != t.ident {
		s.noteEpochBump(t)
	}
	return who
}

// produceLimit bounds how long the owner lookup delays reporting a failed record.
const produceLimit = 2 * time.Second

// ownerAfterProduceLocked is ownerAfter for a participant's failure. s.mu is held, but
// released during the lookup.
func (s *Session) ownerAfterProduceLocked(t *transaction, err error) owner.Who {
	if !mayBeFence(err) || s.state != StateInTransaction || t.stage >= stageSealed {
		return owner.Unclear
	}
	t.calls++ // Commit and Abort wait for the lookup
	parent := t.ctx
	if parent.Err() != nil {
		parent = s.closing // participants are discarding their work; the abort waits for the lookup
	}
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(parent, produceLimit)
	defer cancel()
	who := s.ownerAfter(ctx, t, err)
	s.mu.Lock()
	t.leaveLocked()
	return who
}

// failLocked moves the session to the error state that the retry table gives for err and
// the API key. who is the result of ownerAfter for err. s.mu is held.
func (s *Session) failLocked(op string, key int16, err error, who owner.Who) *Error {
	if s.txn != nil && mayBeFence(err) {
		s.txn.foundAborted = true
	}
	ke, hasCode := errors.AsType[*kerr.Error](err)
	hasFatalCode := hasCode && !mayBeFence(err) && transport.Classify(key, ke.Code) == transport.ClassFatal
	switch {
	case who == owner.Other:
		return s.killLocked(op, isFenced, err)
	case who == owner.Unknowable:
		return s.killLocked(op, 0, explained(errOwnerUnknown, err))
	case who == owner.Nobody, hasFatalCode:
		return s.killLocked(op, 0, err)
	}
	return s.moveLocked(statemachine.Fail, op, isAbortable|isNotCommitted, false, err)
}

// killLocked moves the session to StateFatalError. The open transaction can never be
// committed, unless a commit of it is unresolved or another process may commit it. s.mu
// is held.
func (s *Session) killLocked(op string, f flags, err error) *Error {
	f |= isFatal
	if s.txn == nil || !s.txn.mayBeCommittedLocked() {
		f |= isNotCommitted
	}
	e := s.moveLocked(statemachine.Kill, op, f, false, err)
	if s.txn != nil {
		s.txn.closeGateLocked()
		s.txn.cancel(ErrState)
	}
	s.heartbeats.stop()
	return e
}

// mayBeCommittedLocked reports whether t is or may be committed, even if its session sends nothing more. s.mu is held.
func (t *transaction) mayBeCommittedLocked() bool {
	if t.stage == stageEnded {
		return t.verdict != Aborted
	}
	return t.commitUnresolvedLocked() || t.isPrepared()
}
