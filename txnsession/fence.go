package txnsession

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
)

// mayBeFence reports whether err is one of the codes by which a broker refuses the
// producer id or epoch. They are no proof of another session: the coordinator moves the
// epoch itself when it ends a transaction at its timeout, and it may have forgotten the
// transactional id.
func mayBeFence(err error) bool {
	return errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch) ||
		errors.Is(err, kerr.InvalidProducerIDMapping)
}

// whoOwns asks the coordinator who has the transactional id, and as which identity; held
// is an identity of this session. Only ownerOther is a proof of another session.
func (s *Session) whoOwns(ctx context.Context, held identity) (who owner, now identity, err error) {
	c := s.claimTo(held)
	st, err := c.ask(ctx, s)
	return c.owner(st, err), identity{st.ProducerID, st.ProducerEpoch}, err
}

// ownerAfter asks who has the transactional id if err may mean that it is another
// session. Where nobody can tell, the answer is ownerUnclear: the transaction can only be
// aborted then, and Abort asks again.
func (s *Session) ownerAfter(ctx context.Context, t *transaction, err error) owner {
	if !mayBeFence(err) {
		return ownerUnclear
	}
	who, _, _ := s.whoOwns(ctx, t.ident)
	return who
}

// produceLimit bounds how long the failure of a record is held back to ask what it means.
const produceLimit = 2 * time.Second

// ownerAfterProduceLocked is ownerAfter for a participant's failure. s.mu is held, and let
// go of meanwhile.
func (s *Session) ownerAfterProduceLocked(t *transaction, err error) owner {
	if !mayBeFence(err) || s.state != StateInTransaction || t.stage >= stageSealed {
		return ownerUnclear
	}
	t.calls++ // an end waits for the answer
	parent := t.ctx
	if parent.Err() != nil {
		parent = s.closing // the participants drop their work: the abort that follows waits
	}
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(parent, produceLimit)
	defer cancel()
	who := s.ownerAfter(ctx, t, err)
	s.mu.Lock()
	t.leaveLocked()
	return who
}

// failLocked moves the session into the error state that err leads to, by the retry table
// of the request with that key; who is what ownerAfter has said of err. s.mu is held.
func (s *Session) failLocked(op string, key int16, err error, who owner) *Error {
	ke, answered := errors.AsType[*kerr.Error](err)
	switch {
	case who == ownerOther:
		return s.killLocked(op, isFenced, err)
	case who == ownerNobody, answered && !mayBeFence(err) && transport.Classify(key, ke.Code) == transport.ClassFatal:
		return s.killLocked(op, 0, err)
	}
	return s.moveLocked(statemachine.Fail, op, isAbortable|isNotCommitted, false, err)
}

// killLocked ends the session for good. The transaction that is open can
// certainly not be committed any more, unless a commit of it is unresolved or
// another process may commit it. s.mu is held.
func (s *Session) killLocked(op string, f flags, err error) *Error {
	f |= isFatal
	switch t := s.txn; {
	case t == nil, t.stage == stageEnded && t.verdict == Aborted, t.stage != stageEnded && !t.commitUnresolvedLocked() && !t.prepared:
		f |= isNotCommitted
	}
	e := s.moveLocked(statemachine.Kill, op, f, false, err)
	if s.txn != nil {
		s.txn.closeGateLocked()
		s.txn.cancel(ErrState)
	}
	s.stopHeartbeatsLocked()
	return e
}
