package txnsession

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/txn/owner"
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
	adds, err := s.queueEnd(op, t, commit)
	if err != nil {
		return transport.Result{}, nil, err
	}
	if adds != nil {
		call.Route = adds.beforeAbort
		if commit {
			call.Route = adds.beforeCommit
		}
	}
	res := s.lane.Do(ctx, call)
	if res.NoResponse || !res.Sent {
		t.recordEndInDoubt(res)
		t.unqueueCommit()
	}
	if res.Code == kerr.InvalidTxnState.Code { // the only sign of a failed add in a participant's own Produce
		t.recordFailedAdd()
	}
	if stopped.rejected != nil {
		return res, nil, s.flushFailed(ctx, op, stopped.rejected)
	}
	return res, stopped.found, nil
}

// queueEnd is the last step before the lane gets an EndTxn of t. It returns the adds that must precede that request, or nil.
func (s *Session) queueEnd(op string, t *transaction, commit bool) (*repeatedAdds, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if commit {
		if err := s.queueCommitLocked(op, t); err != nil {
			return nil, err
		}
	}
	return t.addsToRepeatLocked(), nil
}

// queueCommitLocked records that the lane may write t's commit at any moment from now on. Once
// the session is closed no commit may be sent, because Close may have reported t as
// aborted. s.mu is held.
func (s *Session) queueCommitLocked(op string, t *transaction) error {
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
			found.owner = owner.Unknowable // before Kafka 3.0, a timeout gets the same code as a takeover
		}
		if err != nil { // the search was interrupted: the next one may find the marker
			found.cannotDescribe = false
			if found.owner == owner.Nobody {
				found.owner = owner.Unclear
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
