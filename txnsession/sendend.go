package txnsession

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
)

// sendEnd sends EndTxn until a response is conclusive or ctx is done. The session moves
// to StateCommitting or StateAborting when the first request is written. A non-nil reply
// comes from the check between two attempts: the transaction has ended, or another
// attempt could end a later one.
func (s *Session) sendEnd(ctx context.Context, op string, t *transaction, commit bool, parts []*Txn) (transport.Result, *reply, error) {
	var stopped struct {
		rejected error  // by the pre-commit check
		found    *reply // by checkBeforeEnd
	}
	call := transport.Call{
		Target: transport.TxnCoordinator(s.id),
		New: func() kmsg.Request {
			req := &writtenEnd{kmsg.NewEndTxnRequest(), t}
			req.TransactionalID, req.Commit = s.id, commit
			req.ProducerID, req.ProducerEpoch = t.ident.id, t.ident.epoch
			return req
		},
		Code: func(r kmsg.Response) (int16, string) { return r.(*kmsg.EndTxnResponse).ErrorCode, "" },
	}
	if commit && hasPreCommitCheck(parts) {
		call.Before = func(ctx context.Context) error {
			stopped.rejected = s.preCommitCheck(ctx, t, parts)
			return stopped.rejected
		}
	}
	if t.tv2() {
		call.MinVersion = 5
	} else {
		call.MaxVersion = 4
	}
	if !t.tv2() || t.anyClient {
		// The transaction may have ended meanwhile and be followed by another of the
		// same identity.
		call.BeforeRetry = func(ctx context.Context, res transport.Result) bool {
			s.recordEndInDoubt(t, res) // the check below depends on it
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
		s.recordEndInDoubt(t, res)
		s.unqueueCommit(t)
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
func (s *Session) unqueueCommit(t *transaction) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.ending == commitQueued {
		t.ending = notEnding
	}
}

// recordEndInDoubt records whether an EndTxn of t may have been applied without a response.
func (s *Session) recordEndInDoubt(t *transaction, res transport.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t.endInDoubt = t.endInDoubt || res.NoResponse
}
