package txnsession

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/statemachine"
)

var errElsewhere = errors.New("another process has committed the transaction")

// finish has decide say what a reply means, and moves the session there. again is true
// if EndTxn must be sent once more; else err is the result of the Commit or Abort.
func (s *Session) finish(op string, t *transaction, commit bool, r reply, last bool) (again bool, err error) {
	s.mu.Lock()
	facts := endFacts{commit, s.kind.Resumed, t.prepared, t.unanswered}
	c := decide(facts, r.answer, r.found, last)
	switch c.next {
	case sendAgain:
		s.mu.Unlock()
		return true, nil
	case unresolved:
		defer s.unlockAndTell()
		return false, s.unresolvedLocked(op, t, c, c.flags(facts), r.err)
	case mustAbort:
		defer s.unlockAndTell()
		return false, s.refusedLocked(op, t, c, c.flags(facts), r.err)
	}
	return false, s.finishAndUnlock(op, t, c, c.flags(facts), r)
}

// unresolvedLocked leaves the question open: only the same call may follow. If no request
// left, nothing has happened yet. s.mu is held.
func (s *Session) unresolvedLocked(op string, t *transaction, c conclusion, f flags, err error) error {
	sent := t.ending >= committing
	if !sent {
		f |= isNeverSent
		if c.verdict != Unknown {
			f &^= isUnknown
		}
	}
	if errors.Is(err, kgo.ErrClientClosed) && s.closing.Err() == nil {
		// The netclient was closed: nobody can ask any more.
		e := s.killLocked(op, f, err)
		e.MaybeSent = t.unanswered
		return e
	}
	if f&isNotCommitted != 0 && s.state == StateInTransaction {
		// An abort: the participants have dropped their work.
		_ = s.moveLocked(statemachine.Fail, op, isAbortable|f, false, fmt.Errorf("an abort was interrupted: %w", err))
	}
	if s.state == StateAbortableError { // an earlier call may have found out that it is not committed
		f |= isAbortable | flagsOf(s.err)&isNotCommitted
	}
	e := s.errorLocked(op, f, t.unanswered, err)
	if sent && (s.state == StateCommitting || s.state == StateAborting) {
		s.err = e
	}
	return e
}

// refusedLocked ends a Commit whose transaction is certainly not committed, but may still
// be open: it has to be aborted. s.mu is held.
func (s *Session) refusedLocked(op string, t *transaction, c conclusion, f flags, err error) error {
	if c.verdict == Aborted && !s.cfg.twoPhase { // which has no timeout
		err = fmt.Errorf("it has been aborted, as the coordinator does after TransactionTimeout (%v): %w", s.timeoutLocked(), err)
	}
	t.ending, t.unanswered = notEnding, false // the abort that follows is the next EndTxn
	return s.moveLocked(statemachine.Rejected, op, f, false, err)
}

// finishAndUnlock ends t as c says, and the session with it if c.next is giveUp. s.mu is held; it
// is released.
func (s *Session) finishAndUnlock(op string, t *transaction, c conclusion, f flags, r reply) error {
	switch {
	case c.applied:
		s.adoptNextLocked(t, r.resp, r.node)
	case c.next == goOn:
		if r.found.owner == ownerUs && !s.kind.Resumed {
			s.adoptLocked(r.found.now)
		}
		s.mustInit = true // a copy of the EndTxn may still arrive
	}
	cause, err := r.err, r.err
	switch {
	case !c.failed:
		err = nil
	case c.verdict == Committed:
		err = errors.Join(errElsewhere, r.err)
	case c.verdict == Unknown:
		err = fmt.Errorf("%w: %w", ErrOutcomeLost, r.err)
		cause = err
	}
	settle := s.recordOutcomeLocked(t, Outcome{c.verdict, c.evidence(t, r)})
	told := err
	if c.next == giveUp {
		if killed := s.killLocked(op, f|flagIf(c.fenced, isFenced), cause); c.verdict != Committed {
			told = killed
		}
	}
	s.unlockAndTell()
	settle(told)
	return s.moveOn(op, f, err)
}

// evidence says what the verdict on t is based on.
func (c conclusion) evidence(t *transaction, r reply) Evidence {
	ev := Evidence{Source: "answer", ProducerEpoch: t.ident.epoch}
	switch {
	case c.applied:
		ev.Text = "EndTxn was answered without an error"
	case c.verdict == Unknown:
		ev = Evidence{Source: "none", Text: ErrOutcomeLost.Error() + ": " + r.err.Error()}
	case c.verdict == Aborted && c.next == giveUp:
		ev.Text = "no commit was applied, and the session has lost the transactional id: " + r.err.Error()
	case c.verdict == Aborted && c.failed && r.found.Verdict != Aborted:
		ev.Text = r.err.Error()
	default:
		ev = r.found.Evidence
	}
	return ev
}

// adoptNextLocked takes the identity of the next transaction from the answer to an EndTxn.
// s.mu is held.
func (s *Session) adoptNextLocked(t *transaction, resp *kmsg.EndTxnResponse, node int32) {
	if s.kind.Resumed {
		return // it belongs to the writer
	}
	if !s.cfg.ofLoop {
		s.markers = s.tc.NewMarkers(node, s.id, t.began, s.markers)
	}
	if resp.ProducerID >= 0 && resp.ProducerEpoch >= 0 {
		s.adoptLocked(identity{resp.ProducerID, resp.ProducerEpoch})
	} else if t.newRules() {
		s.mustInit = true // without the next identity the old one must not be used
	}
	// A late copy of an EndTxn, also of one that another process has sent, would end the
	// next transaction; a late Produce would add to it.
	s.mustInit = s.mustInit || !t.newRules() && (t.unanswered || t.unansweredWork || t.failed || t.prepared)
}

// recordOutcomeLocked records the outcome of t. s.mu is held; once it is released the caller
// calls settle, which tells participants and hooks.
func (s *Session) recordOutcomeLocked(t *transaction, out Outcome) (settle func(err error)) {
	if t.stage == stageEnded {
		return func(error) {}
	}
	t.closeGateLocked()
	t.stage, t.verdict, t.evidence = stageEnded, out.Verdict, out.Evidence
	t.cancel(ErrState)
	s.stopHeartbeatsLocked()
	parts := t.parts
	t.parts, t.adding = nil, nil
	ownerMaps.free(&t.owners)
	return func(err error) {
		for _, p := range parts {
			p.p.Settle(out.Verdict)
		}
		age := time.Since(t.began)
		s.tc.EachHook(func(h kgo.Hook) {
			if h, ok := h.(HookTxnEnd); ok {
				h.OnTxnEnd(s.id, out.Verdict, age, err)
			}
		})
	}
}

// recordOutcome is recordOutcomeLocked for a caller that does not hold s.mu.
func (s *Session) recordOutcome(t *transaction, out Outcome, err error) {
	s.mu.Lock()
	settle := s.recordOutcomeLocked(t, out)
	s.mu.Unlock()
	settle(err)
}

// endWithoutWork ends a transaction that the coordinator has never heard of: current
// brokers would refuse to commit it.
func (s *Session) endWithoutWork(op string, t *transaction, commit bool) error {
	s.mu.Lock()
	s.moveToEndLocked(t, commit)
	settle := s.recordOutcomeLocked(t, Outcome{Nothing, Evidence{Source: "answer", ProducerEpoch: t.ident.epoch, Text: "nothing was ever written"}})
	s.unlockAndTell()
	settle(nil)
	return s.moveOn(op, 0, nil)
}

// moveOn makes the session ready for the next transaction, or closes it if it was resumed,
// since the next epoch belongs to the writer. It returns the error of the call that ended
// the last one, if there is one.
func (s *Session) moveOn(op string, f flags, err error) error {
	s.mu.Lock()
	defer s.unlockAndTell()
	if s.setState(statemachine.Ended, nil) && s.kind.Resumed {
		s.setState(statemachine.Close, nil)
	}
	if err == nil {
		return nil
	}
	return s.errorLocked(op, f, false, err)
}
