package txnsession

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/heartbeat"
	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/internal/wire"
)

// HookHeartbeatMiss is called when a transaction heartbeat (KIP-1309) has
// failed and there is still time for another. Register it like
// [HookStateChange].
type HookHeartbeatMiss interface {
	// OnHeartbeatMiss is passed the number of misses in a row, the time
	// left until the coordinator may abort the transaction, and the last
	// error.
	OnHeartbeatMiss(transactionalID string, missed int, left time.Duration, err error)
}

// Heartbeat tells the coordinator that the session is alive (KIP-1309). With
// [TransactionSessionTimeout] the session does this by itself while a
// transaction is open. A resumed session never does: call Heartbeat there.
//
// Legal in StateInTransaction and StatePrepared. If the cluster has no
// TxnHeartbeat, it fails with [ErrHeartbeatUnsupported] and sends nothing. The
// session ends if another owner has the id, or if the coordinator does not know
// the id. It becomes abortable if only the transaction is lost, for example
// because it timed out. In StatePrepared neither happens: Commit or Abort finds
// out.
func (s *Session) Heartbeat(ctx context.Context) error {
	const op = "heartbeat"
	s.mu.Lock()
	t := s.txn
	if !s.legalLocked(statemachine.CallHeartbeat) || t == nil {
		defer s.mu.Unlock()
		return s.stateErrorLocked(op)
	}
	s.mu.Unlock()
	ctx, done := joinContext(ctx, s.closing)
	defer done()
	// What was shown once is believed: to ask every broker each time would end the
	// transaction because of one that has no part in it.
	ok, err := s.tc.SupportsSince(ctx, transport.CapTxnHeartbeat, math.MaxInt64)
	switch {
	case err != nil:
		return s.fail(op, isNeverSent, false, err)
	case !ok:
		return s.fail(op, isNeverSent, false, ErrHeartbeatUnsupported)
	}
	res := s.sendHeartbeat(ctx, t)
	if res.Err == nil {
		return nil
	}
	who := s.ownerAfter(ctx, t, res.Err)
	s.mu.Lock()
	defer s.unlockAndTell()
	var ke *kerr.Error
	switch {
	case s.txn != t || t.stage == stageEnded || s.state == StateAbortableError || s.state == StateFatalError:
		return s.stateErrorLocked(op)
	case !endsHeartbeats(res) || t.stage >= stageSealed || !errors.As(res.Err, &ke):
		// Nothing is decided, or its end finds out.
		return s.errorLocked(op, flagIf(!res.Sent, isNeverSent), res.NoResponse, res.Err)
	}
	s.stopHeartbeatsLocked()
	return s.failLocked(op, wire.TxnHeartbeatKey, res.Err, who)
}

// endsHeartbeats reports whether an answer means that further heartbeats are useless: the
// transaction, or the transactional id, is no longer this session's.
func endsHeartbeats(res transport.Result) bool {
	switch res.Class {
	case transport.ClassFenced, transport.ClassFatal, transport.ClassAbortable:
		return res.Err != nil
	}
	return false
}

// sendHeartbeat sends one TxnHeartbeat.
func (s *Session) sendHeartbeat(ctx context.Context, t *transaction) transport.Result {
	s.mu.Lock()
	registered := t.registered || t.worked && t.prepared
	s.mu.Unlock()
	res := s.lane.Do(ctx, transport.Call{
		Target: transport.TxnCoordinator(s.id),
		New: func() kmsg.Request {
			req := wire.NewTxnHeartbeatRequest()
			req.ApiKey = s.tc.DraftKey("TxnHeartbeat")
			req.TransactionalID = s.id
			req.ProducerID, req.ProducerEpoch = t.ident.id, t.ident.epoch
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			resp := r.(*wire.TxnHeartbeatResponse)
			if resp.ErrorMessage != nil {
				return resp.ErrorCode, *resp.ErrorMessage
			}
			return resp.ErrorCode, ""
		},
	})
	if !registered && errors.Is(res.Err, kerr.InvalidTxnState) {
		res.Err = nil // the coordinator hears of a transaction with its first work
	}
	return res
}

// startHeartbeatsLocked has a goroutine send heartbeats until t ends, if that was asked for
// and the cluster takes them. s.mu is held.
func (s *Session) startHeartbeatsLocked(t *transaction) {
	if !s.sendsHeartbeats {
		return
	}
	ctx, cancel := context.WithCancel(s.closing)
	s.stopHeartbeats = cancel
	timeout := s.cfg.sessionTimeout
	loop := heartbeat.Start(ctx, timeout/3, timeout, func(ctx context.Context) (time.Duration, error) {
		// Each has its own time limit: one that hangs counts as missed, and is reported.
		ctx, cancel := context.WithTimeout(ctx, timeout/3)
		defer cancel()
		res := s.sendHeartbeat(ctx, t)
		if endsHeartbeats(res) {
			return 0, heartbeat.Permanent(res.Err)
		}
		return 0, res.Err
	}, heartbeat.OnMiss(func(missed int, left time.Duration, err error) {
		s.tc.EachHook(func(h kgo.Hook) {
			if h, ok := h.(HookHeartbeatMiss); ok {
				h.OnHeartbeatMiss(s.id, missed, left, err)
			}
		})
	}))
	s.work.Go(func() {
		defer cancel()
		<-loop.Done()
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		s.heartbeatsEnded(t, loop.Err(), s.ownerAfter(ctx, t, loop.Err()))
	})
}

// heartbeatsEnded fails the transaction if its heartbeats have ended for a reason that
// concerns it; who is what ownerAfter has said of that reason.
func (s *Session) heartbeatsEnded(t *transaction, reason error, who owner) {
	s.mu.Lock()
	defer s.unlockAndTell()
	if t.stage == stageEnded || s.txn != t || s.state == StateInitializing || s.state == StateClosed || s.closing.Err() != nil {
		return
	}
	if t.stage >= stageSealed { // its Commit or Abort finds out
		if errors.Is(reason, heartbeat.ErrDeadline) && s.stopHeartbeats != nil {
			s.startHeartbeatsLocked(t) // it may still be open: only the coordinator knows
		}
		return
	}
	var ke *kerr.Error
	switch {
	case errors.As(reason, &ke):
		_ = s.failLocked("heartbeat", wire.TxnHeartbeatKey, reason, who) // the next call returns it
	case errors.Is(reason, heartbeat.ErrDeadline):
		// The coordinator may have aborted it by now. Only an Abort certainly works.
		_ = s.moveLocked(statemachine.Fail, "heartbeat", isAbortable, true, reason)
	}
}

// stopHeartbeatsLocked ends the heartbeats without waiting; Close joins them. s.mu is held.
func (s *Session) stopHeartbeatsLocked() {
	if s.stopHeartbeats != nil {
		s.stopHeartbeats()
		s.stopHeartbeats = nil
	}
}
