package txnsession

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/txn/owner"
)

// This file applies the conclusion of decide to the session and its transaction. end.go has the overview.

var errElsewhere = errors.New("another process has committed the transaction")

// finish passes a reply to decide and applies the conclusion. again is true if EndTxn
// must be sent once more; otherwise err is the result of the Commit or Abort.
func (s *Session) finish(op string, t *transaction, commit bool, r reply, last bool) (again bool, err error) {
	s.mu.Lock()
	facts := endFacts{commit: commit, resumed: s.kind.Resumed, prepared: t.isPrepared(), endInDoubt: t.endInDoubt}
	c := decide(facts, r.result, r.found, last)
	if t.isUnaskedAbortLocked(r.found) {
		s.noteUnaskedAbortLocked(t)
	}
	switch c.next {
	case sendAgain:
		s.mu.Unlock()
		return true, nil
	case unresolved:
		defer s.unlockAndNotify()
		if facts.resumed && commit && r.found.isLost {
			return false, s.unresolvedLocked(op, t, c, c.flags(facts)|hasOwnAdvice, lostOutcomeError(r.err))
		}
		return false, s.unresolvedLocked(op, t, c, c.flags(facts), r.err)
	case mustAbort:
		defer s.unlockAndNotify()
		return false, s.rejectedLocked(op, t, c, c.flags(facts), r.err)
	}
	return false, s.finishAndUnlock(op, t, c, c.flags(facts), r)
}

// unresolvedLocked leaves the outcome unresolved, so only the same call may follow. If no
// request was sent, the call had no effect. s.mu is held.
func (s *Session) unresolvedLocked(op string, t *transaction, c conclusion, f flags, err error) error {
	sent := t.ending >= committing
	if !sent {
		f |= flagIf(!t.sentFencingAbort, isNeverSent)
		if c.verdict != Unknown {
			f &^= isUnknown
		}
	}
	if errors.Is(err, kgo.ErrClientClosed) && s.closing.Err() == nil {
		// The netclient is closed, so the outcome can no longer be queried.
		e := s.killLocked(op, f, err)
		e.MaybeSent = t.endInDoubt
		return e
	}
	if f&isNotCommitted != 0 && s.state == StateInTransaction {
		// An abort: the participants have dropped their work.
		_ = s.moveLocked(statemachine.Fail, op, isAbortable|f, false, fmt.Errorf("an abort was interrupted: %w", err))
	}
	if s.state == StateAbortableError { // an earlier call may have found out that it is not committed
		f |= isAbortable | flagsOf(s.err)&isNotCommitted
	}
	e := s.newErrorLocked(op, f, t.endInDoubt, err)
	if sent && (s.state == StateCommitting || s.state == StateAborting) {
		s.err = e
	}
	return e
}

// rejectedLocked fails a Commit whose transaction is certainly not committed, but may
// still be open: it has to be aborted. s.mu is held.
func (s *Session) rejectedLocked(op string, t *transaction, c conclusion, f flags, err error) error {
	if c.verdict == Aborted && !s.cfg.twoPhase { // two-phase transactions never time out
		err = fmt.Errorf("it was aborted, possibly by the coordinator after TransactionTimeout (%v): %w", s.timeoutLocked(), err)
	}
	t.foundAborted = t.foundAborted || c.verdict == Aborted
	// The commit is resolved. The abort that follows starts afresh.
	t.ending = notEnding
	t.endInDoubt = false
	return s.moveLocked(statemachine.Rejected, op, f, false, err)
}

// finishAndUnlock ends t according to c, and fails the session if c.next is failSession.
// It is called with s.mu held and releases it.
func (s *Session) finishAndUnlock(op string, t *transaction, c conclusion, f flags, r reply) error {
	switch {
	case c.applied:
		s.adoptNextLocked(t, r.resp, r.node)
	case c.next == proceed:
		if r.found.owner == owner.Us && !s.kind.Resumed {
			s.adoptLocked(r.found.now)
		}
		s.mustInit = true // a copy of the EndTxn may still arrive
	}
	if !c.applied && c.verdict == Aborted {
		t.foundAborted = true
	}
	callErr, fatalCause := s.explainConclusion(c, r)
	settle := s.recordOutcomeLocked(t, Outcome{c.verdict, c.evidence(t, r)})
	hookErr := callErr
	if c.next == failSession {
		killed := s.killLocked(op, f|flagIf(c.fenced, isFenced), fatalCause)
		if c.verdict != Committed {
			hookErr = killed
		}
	}
	return s.unlockAndSettle(op, f, callErr, func() { settle(hookErr) })
}

// explainConclusion returns the cause of the call's error, or nil if the call succeeds. fatalCause is what the
// session reports from now on if c.next is failSession.
func (s *Session) explainConclusion(c conclusion, r reply) (callErr, fatalCause error) {
	callErr = r.err
	fatalCause = r.err
	switch {
	case !c.failed:
		callErr = nil
	case c.verdict == Committed:
		callErr = errors.Join(errElsewhere, r.err)
	case c.verdict == Unknown:
		callErr = fmt.Errorf("%w: %w", unknownIDError(s.id), r.err)
		fatalCause = callErr
	case s.kind.Resumed && r.found.hasTimedOut && !c.fenced: // the error code speaks of a newer producer
		callErr = &messageError{"the transaction has timed out, and the coordinator has aborted it", []error{r.err}}
	case s.kind.Resumed && r.found.Verdict == Aborted: // the error code speaks of a newer producer or an invalid state
		callErr = &messageError{"the transaction was aborted, at its timeout or by another process", []error{r.err}}
	case c.next == failSession && r.found.owner == owner.Unclear:
		callErr = explained(errEpochRejected, r.err)
		fatalCause = callErr
	}
	if c.next == failSession && r.found.owner == owner.Unknowable {
		fatalCause = explained(errOwnerUnknown, r.err)
		if c.verdict != Committed {
			callErr = fatalCause
		}
	}
	return callErr, fatalCause
}

// evidence says what the verdict on t is based on.
func (c conclusion) evidence(t *transaction, r reply) Evidence {
	ev := Evidence{Source: "answer", ProducerEpoch: t.ident.Epoch}
	switch {
	case c.applied && t.sentFencingAbort:
		ev.Text = "the coordinator has confirmed the abort"
	case c.applied:
		ev.Text = "EndTxn succeeded"
	case c.verdict == Unknown:
		ev = Evidence{Source: "none", Text: unknownIDError(t.s.id).Error() + ": " + r.err.Error()}
	case c.verdict == Aborted && c.next == failSession:
		ev.Text = "no commit was applied, and the session has lost the transactional ID: " + r.err.Error()
	case c.verdict == Aborted && c.failed && r.found.Verdict != Aborted:
		ev.Text = r.err.Error()
	default:
		ev = r.found.Evidence
	}
	return ev
}

// adoptNextLocked takes the identity of the next transaction from the response to an EndTxn.
// s.mu is held.
func (s *Session) adoptNextLocked(t *transaction, resp *kmsg.EndTxnResponse, node int32) {
	if s.kind.Resumed {
		return // the next identity belongs to the writer
	}
	s.markers = s.tc.NewMarkers(node, s.id, t.began, s.markers)
	s.confirmation = confirmation{of: t.ident}
	if resp.ProducerID >= 0 && resp.ProducerEpoch >= 0 {
		s.adoptLocked(identity{ID: resp.ProducerID, Epoch: resp.ProducerEpoch})
	} else if t.tv2() {
		s.mustInit = true // without the next identity the old one must not be used
	}
	// Before TV2 the next transaction would have the same epoch, so late requests would affect it.
	mayEndNext := t.endInDoubt || t.isPrepared() // an EndTxn, even one sent by another process
	mayAddToNext := t.workInDoubt || t.failed    // a Produce, or another request that adds work
	if !t.tv2() && (mayEndNext || mayAddToNext) {
		s.mustInit = true
	}
}

// recordOutcomeLocked records the outcome of t. s.mu is held; once it is released the
// caller calls settle, which notifies participants and hooks.
func (s *Session) recordOutcomeLocked(t *transaction, out Outcome) (settle func(err error)) {
	if t.stage == stageEnded {
		return func(error) {}
	}
	t.closeGateLocked()
	t.stage = stageEnded
	t.verdict = out.Verdict
	t.evidence = out.Evidence
	t.cancel(ErrState)
	if out.Verdict == Committed {
		s.commits++
	}
	t.reportEndToPollsLocked()
	s.heartbeats.stop()
	participants := t.participants
	t.participants = nil
	t.adding = nil
	ownerMaps.Free(&t.owners)
	t.expectMarkersLocked()
	return func(err error) {
		for _, p := range participants {
			p.p.Settle(out.Verdict)
		}
		age := time.Since(t.began)
		transport.CallHooks(s.tc, func(h HookTxnEnd) { h.OnTxnEnd(s.id, out.Verdict, age, err) })
	}
}

// recordOutcome is recordOutcomeLocked for a caller that does not hold s.mu.
func (s *Session) recordOutcome(t *transaction, out Outcome, err error) {
	s.mu.Lock()
	settle := s.recordOutcomeLocked(t, out)
	s.mu.Unlock()
	settle(err)
}

// endWithoutWork ends a transaction that was never registered with the coordinator.
// Current brokers would reject its commit.
func (s *Session) endWithoutWork(op string, t *transaction, commit bool) error {
	s.mu.Lock()
	s.moveToEndLocked(t, commit)
	settle := s.recordOutcomeLocked(t, Outcome{Nothing, Evidence{Source: "answer", ProducerEpoch: t.ident.Epoch, Text: "nothing was ever written"}})
	return s.unlockAndSettle(op, 0, nil, func() { settle(nil) })
}

// unlockAndSettle releases s.mu, calls settle, and returns the result of readyOrClose. Each step runs even if a hook
// has panicked in an earlier one. Otherwise a server that recovers would keep a session that can never get ready.
func (s *Session) unlockAndSettle(op string, f flags, cause error, settle func()) (err error) {
	defer func() { err = s.readyOrClose(op, f, cause) }()
	defer settle()
	s.unlockAndNotify()
	return nil
}

// readyOrClose makes the session ready for the next transaction, or closes it if it was
// resumed, since the next epoch belongs to the writer. It returns the error of the call
// that ended the last one, if there is one.
func (s *Session) readyOrClose(op string, f flags, err error) error {
	s.mu.Lock()
	defer s.unlockAndNotify()
	isReady := s.setState(statemachine.Ended, nil)
	if isReady && s.kind.Resumed {
		s.setState(statemachine.Close, nil)
	}
	if err == nil {
		return nil
	}
	return s.newErrorLocked(op, f, false, err)
}
