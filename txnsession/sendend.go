package txnsession

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
)

// sendEnd sends EndTxn until an answer decides or ctx ends. The session moves to
// StateCommitting or StateAborting when the first request is written. A reply was found
// between two attempts: the transaction has ended, or another attempt could hit a later one.
func (s *Session) sendEnd(ctx context.Context, op string, t *transaction, commit bool, parts []*Txn) (transport.Result, *reply, error) {
	var stopped struct {
		refused error  // by the last look
		found   *reply // by checkBeforeEnd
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
	if commit && hasLastLook(parts) {
		call.Before = func(ctx context.Context) error {
			stopped.refused = s.lastLook(ctx, t, parts)
			return stopped.refused
		}
	}
	if t.newRules() {
		call.MinVersion = 5
	} else {
		call.MaxVersion = 4
		// The transaction may have ended meanwhile and be followed by another of the
		// same identity.
		call.Again = func(ctx context.Context, res transport.Result) bool {
			s.noteUnanswered(t, res) // what is found out now depends on it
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
		s.noteUnanswered(t, res)
		s.unqueueCommit(t)
	}
	if stopped.refused != nil {
		return res, nil, s.flushFailed(ctx, op, stopped.refused)
	}
	return res, stopped.found, nil
}

// queueCommit notes that the lane may write t's commit at any moment from now on. Once the
// session is closed none may leave: Close may have called t aborted.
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

// writtenEnd is an EndTxnRequest that tells the session when it is encoded: from then on it may
// have reached the coordinator.
type writtenEnd struct {
	kmsg.EndTxnRequest
	t *transaction
}

// AppendTo is called by the connection when it writes.
func (r *writtenEnd) AppendTo(dst []byte) []byte {
	r.t.s.endWritten(r.t, r.Commit)
	return r.EndTxnRequest.AppendTo(dst)
}

// endWritten moves the session when the first EndTxn of t is written.
func (s *Session) endWritten(t *transaction, commit bool) {
	s.mu.Lock()
	defer s.unlockAndTell()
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

// unqueueCommit notes that the lane writes no commit of t any more.
func (s *Session) unqueueCommit(t *transaction) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.ending == commitQueued {
		t.ending = notEnding
	}
}

// noteUnanswered notes whether an EndTxn of t may have been applied without an answer.
func (s *Session) noteUnanswered(t *transaction, res transport.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t.unanswered = t.unanswered || res.NoResponse
}
