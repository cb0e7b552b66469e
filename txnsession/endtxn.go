package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
)

// sendEnd sends EndTxn until a response is conclusive or ctx is done. The session moves
// to StateCommitting or StateAborting when the first request is written. A non-nil reply
// comes from the check between two attempts: the transaction has ended, or another
// attempt could end a later one.
func (s *Session) sendEnd(ctx context.Context, op string, t *transaction, commit bool, participants []*Txn) (transport.Result, *reply, error) {
	var stopped struct { // why a callback has stopped the lane's attempts
		rejected error  // by the pre-commit check
		found    *reply // by checkBeforeEnd
	}
	call := transport.Call{
		Target: transport.TxnCoordinator(s.id),
		New: func() kmsg.Request {
			req := &writtenEnd{kmsg.NewEndTxnRequest(), t}
			req.TransactionalID = s.id
			req.Commit = commit
			req.ProducerID, req.ProducerEpoch = t.ident.ID, t.ident.Epoch
			return req
		},
		Code: func(r kmsg.Response) (int16, string) { return r.(*kmsg.EndTxnResponse).ErrorCode, "" },
	}
	if commit && hasPreCommitCheck(participants) {
		call.Before = func(ctx context.Context) error {
			stopped.rejected = s.preCommitCheck(ctx, t, participants)
			return stopped.rejected
		}
	}
	if t.tv2() {
		call.MinVersion = 5
	} else {
		call.MaxVersion = 4
	}
	if !t.tv2() || t.isAnyClient() {
		// The transaction may have ended meanwhile and be followed by another of the
		// same identity.
		call.BeforeRetry = func(ctx context.Context, res transport.Result) bool {
			t.recordEndInDoubt(res) // the check below depends on it
			if s.kind.Resumed {
				stopped.found = s.checkBeforeEnd(ctx, t, commit)
			}
			return stopped.found == nil
		}
	}
	if commit {
		if err := s.queueCommit(op, t); err != nil {
			return transport.Result{}, nil, err
		}
	}
	res := s.lane.Do(ctx, call)
	if res.NoResponse || !res.Sent {
		t.recordEndInDoubt(res)
		t.unqueueCommit()
	}
	if stopped.rejected != nil {
		return res, nil, s.flushFailed(ctx, op, stopped.rejected)
	}
	return res, stopped.found, nil
}

// queueCommit records that the lane may write t's commit at any moment from now on. Once
// the session is closed no commit may be sent, because Close may have reported t as
// aborted.
func (s *Session) queueCommit(op string, t *transaction) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state == StateClosed {
		return s.stateErrorLocked(op)
	}
	if t.ending == notEnding {
		t.ending = commitQueued
	}
	return nil
}

// writtenEnd is an EndTxnRequest that notifies the session when it is encoded: from then
// on it may have reached the coordinator.
type writtenEnd struct {
	kmsg.EndTxnRequest
	t *transaction
}

// AppendTo is called by the connection when it writes.
func (r *writtenEnd) AppendTo(dst []byte) []byte {
	r.t.s.endWritten(r.t, r.Commit)
	return r.EndTxnRequest.AppendTo(dst)
}

// endWritten changes the session's state when the first EndTxn of t is written.
func (s *Session) endWritten(t *transaction, commit bool) {
	s.mu.Lock()
	defer s.unlockAndNotify()
	if t.ending < committing {
		s.moveToEndLocked(t, commit)
	}
}

// moveToEndLocked moves the session to StateCommitting or StateAborting. s.mu is held.
func (s *Session) moveToEndLocked(t *transaction, commit bool) {
	if commit {
		t.ending = committing
		s.setState(statemachine.SendCommit, nil)
	} else {
		t.ending = aborting
		s.setState(statemachine.SendAbort, nil)
	}
}

// unqueueCommit records that the lane will no longer write a commit for t.
func (t *transaction) unqueueCommit() {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if t.ending == commitQueued {
		t.ending = notEnding
	}
}

// recordEndInDoubt records whether an EndTxn of t may have been applied without a response.
func (t *transaction) recordEndInDoubt(res transport.Result) {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	t.endInDoubt = t.endInDoubt || res.NoResponse
}

// reply is the result of one attempt to commit or abort a transaction.
type reply struct {
	result endResult
	resp   *kmsg.EndTxnResponse // set for resultDone and resultInDoubt
	node   int32                // the node that sent resp
	err    error                // the cause, for the other results
	found  finding              // evidence gathered after an inconclusive response
}

// readEnd interprets an EndTxn response, and gathers evidence if it is inconclusive.
//
// A rejection proves only that this request had no effect. A fenced commit and the retry of
// a successful one get the same code, and a coordinator that was frozen and replaced
// rejects requests based on stale state.
func (s *Session) readEnd(ctx context.Context, t *transaction, res transport.Result) reply {
	class := coordinator.ClassifyEnd(res, ctx.Err() != nil)
	r := reply{result: resultOfClass[class], err: res.Err}
	if t.ident.Epoch > coordinator.LastEpoch && errors.Is(res.Err, kerr.UnknownServerError) {
		r.err = fmt.Errorf("%w: %w", errStuckOpen, res.Err)
	}
	if r.result == resultDone {
		r.resp = res.Resp.(*kmsg.EndTxnResponse)
		r.node = res.Node
		if t.tv2() || !t.mayBeStale(res.Node) {
			return r
		}
		r.result = resultInDoubt
		r.err = errStaleCoordinator
	}
	switch r.result {
	case resultInDoubt, resultRejected, resultAbortable:
		found, err := s.inquire(ctx, t)
		if err != nil {
			r.err = errors.Join(r.err, err)
		} else if found.Verdict == Unknown { // the error code alone would hide a missing ACL
			r.err = fmt.Errorf("%w (%s)", r.err, found.Evidence.Text)
		}
		if found.cannotDescribe && res.Class == transport.ClassFenced {
			found.owner = ownerUnknowable // before Kafka 3.0, a timeout gets the same code as a takeover
		}
		if err != nil { // the search was interrupted: the next one may find the marker
			found.cannotDescribe = false
			if found.owner == ownerNobody {
				found.owner = ownerUnclear
			}
		}
		r.found = found
	}
	return r
}

// resultOfClass has the result for each class of response.
var resultOfClass = [...]endResult{
	coordinator.EndInconclusive: resultInconclusive,
	coordinator.EndDone:         resultDone,
	coordinator.EndAbortable:    resultAbortable,
	coordinator.EndRejected:     resultRejected,
	coordinator.EndDenied:       resultDenied,
}

var errStaleCoordinator = errors.New("the broker that responded may no longer be the coordinator and may not know the transaction")

// mayBeStale reports whether a node may have acknowledged EndTxn without applying
// it. Before TV2 all transactions of a session have the same epoch. A
// coordinator that was frozen and replaced before this transaction began treats its
// commit as a retry of the previous one and reports success.
//
// A success is therefore verified, unless it comes from the node that registered the transaction. If the
// result is true, mayBeStale also sets t.endInDoubt.
func (t *transaction) mayBeStale(node int32) bool {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	// With AllowResumeOldRules there is no start time, so no query could recognize the transaction.
	isUnverifiable := t.s.kind.Resumed && t.stored.StartMillis == 0
	if isUnverifiable || t.registrar == node {
		return false
	}
	t.endInDoubt = true
	return true
}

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
		f |= isNeverSent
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
		if r.found.owner == ownerUs && !s.kind.Resumed {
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
	case c.next == failSession && r.found.owner == ownerUnclear:
		callErr = explained(errEpochRejected, r.err)
		fatalCause = callErr
	}
	if c.next == failSession && r.found.owner == ownerUnknowable {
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
	if t.isPrepared() && t.tv2() {
		// No EndTxn bumps the epoch. The next transaction would have the identity that Prepare has returned, and a
		// recovery that has saved only that identity would commit it, however much of it was written.
		s.mustInit = true
	}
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
