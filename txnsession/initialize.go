package txnsession

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/netclient"
)

// Initialize takes over the transactional ID, and gives the session its producer ID
// and epoch. Call it once, before the first Begin. It aborts the transaction that the
// ID's previous owner left open, and fences that owner, which can never commit again.
// It aborts even a prepared transaction, so commit one that you have stored first.
//
// If ctx is canceled first, the session is in StateUninitialized and you may call
// Initialize again; the takeover may have happened. Other errors need these steps:
//
//   - After TRANSACTIONAL_ID_AUTHORIZATION_FAILED, grant the ACL and call again.
//   - INVALID_TRANSACTION_TIMEOUT is fatal: TransactionTimeout is above the broker's
//     transaction.max.timeout.ms, so create a new session with a lower one.
//   - After [IsFenced], stop. A new session would take the ID back from its new owner.
//   - An error that is [IsFatal] and PRODUCER_FENCED but not IsFenced means that the
//     session cannot rule out another owner, as after a request that arrived late:
//     see IsFatal.
//
// Legal in StateUninitialized, StateReady and StateAbortableError, and while a
// commit or abort is unresolved. In that case it first looks up how the
// transaction ended, and Outcome then returns the result. It is rejected while the
// end of a transaction with [TwoPhaseCommit] is unresolved: repeat the Commit or Abort.
//
// # Later calls
//
// Only the first call takes over the ID. Later calls first query the
// coordinator for the current owner. If it is another session, they fail with
// IsFenced and send nothing more. Otherwise they send the identity that the
// session holds (KIP-360), which cannot take the ID from another owner. One race
// remains: if another session takes over and begins a transaction between the
// query and the request, the coordinator aborts that transaction, and its owner
// has to repeat it.
//
// Sessions with the same ID on one netclient initialize one at a time: the last
// to call Initialize owns the ID.
//
// Kafka before 3.0 does not support the query, so the session checks its epoch by
// sending an abort. Before 2.5 every call takes over.
func (s *Session) Initialize(ctx context.Context) error {
	const op = "initialize"
	if err := s.takeSlot(ctx, statemachine.CallInitialize, op); err != nil {
		return err
	}
	defer s.releaseSlot()
	ctx = s.callContext(ctx)

	s.mu.Lock()
	t := s.txn
	switch s.state {
	case StateCommitting, StateAborting:
		s.mu.Unlock()
		return s.initializeUnresolved(ctx, op, t)
	case StateAbortableError:
		d, err := s.beginEndLocked(op, false)
		s.mu.Unlock()
		if err == nil {
			err = s.discard(ctx, t, d)
		}
		if err != nil {
			return s.newError(op, isNeverSent, false, err)
		}
		s.mu.Lock()
		if s.state != StateAbortableError {
			defer s.mu.Unlock()
			return s.stateErrorLocked(op) // a participant's late response fenced the session
		}
		s.heartbeats.stop()
	}
	s.mu.Unlock()
	return s.initialize(ctx, op, false, func() { s.recordAfterInitialize(ctx, t) })
}

// InitializeKeepPrepared needs a feature of KIP-939 that no released broker has. On
// released Kafka, recover a prepared transaction with [ResumePrepared].
//
// With that feature, it is an Initialize that fences the previous owner but keeps the
// open transaction. The session is then in StatePrepared, and Complete, Commit or
// Abort ends the transaction. If no transaction was open, which is not an
// error, the session is in StateReady: the transaction may have ended before.
//
// Legal in StateUninitialized, but not after an Initialize that failed while a
// transaction of this session was open. If the cluster cannot keep a prepared
// transaction, the call fails with [ErrTwoPhaseCommitUnsupported] and sends
// nothing that could abort it; ResumePrepared with the stored PreparedTxn still
// works.
func (s *Session) InitializeKeepPrepared(ctx context.Context) error {
	const op = "initialize keeping the prepared transaction"
	if err := s.takeSlot(ctx, statemachine.CallInitializeKeepPrepared, op); err != nil {
		return err
	}
	defer s.releaseSlot()
	s.mu.Lock()
	if t := s.txn; t != nil && t.stage != stageEnded {
		defer s.mu.Unlock()
		return s.stateErrorLocked(op)
	}
	s.mu.Unlock()
	ctx = s.callContext(ctx)
	return s.initialize(ctx, op, true, nil)
}

// initializeUnresolved looks up the outcome of t, whose Commit or Abort is unresolved,
// before bumping the epoch. After the bump the coordinator no longer knows it.
func (s *Session) initializeUnresolved(ctx context.Context, op string, t *transaction) error {
	found, err := s.inquire(ctx, t)
	if err != nil {
		return s.newError(op, isUnknown, false, err)
	}
	s.mu.Lock()
	if t.isUnaskedAbortLocked(found) {
		s.noteUnaskedAbortLocked(t)
	}
	if found.Verdict != Open && found.Verdict != Unknown {
		// Record the outcome now, in case initialization fails.
		_ = s.finishAndUnlock(op, t, conclusion{next: proceed, verdict: found.Verdict}, 0, reply{found: found})
		if found.Verdict == Committed {
			s.fenceDelayedOffsets(ctx, t)
		}
		return s.initialize(ctx, op, false, nil)
	}
	s.mu.Unlock()
	return s.initialize(ctx, op, false, func() { s.recordAfterInitialize(ctx, t) })
}

// recordAfterInitialize records the outcome of t if it is not yet known. InitProducerId
// has succeeded, so no transaction of this ID is open or waiting for markers.
func (s *Session) recordAfterInitialize(ctx context.Context, t *transaction) {
	if t == nil {
		return
	}
	s.mu.Lock()
	hasEnded := t.stage == stageEnded
	mayBeCommitted := t.commitUnresolvedLocked() || t.isPrepared()
	s.mu.Unlock()
	var out Outcome
	switch {
	case hasEnded:
		return
	case !mayBeCommitted:
		out = Outcome{Aborted, Evidence{Source: "answer", ProducerEpoch: t.ident.Epoch, Text: "Initialize aborted it"}}
	default:
		// Either InitProducerId has aborted it, or a late copy of the EndTxn arrived
		// first. Only a marker shows which.
		var err error
		out, err = s.findMarker(ctx, t)
		if err != nil {
			out = Outcome{Unknown, Evidence{Source: "none", Text: err.Error()}}
		}
	}
	s.recordOutcome(t, out, nil)
}

// initialize sends InitProducerId. After the response it calls settle, unless that is nil, to
// conclude the last transaction; only then is the session ready for the next. keep is true for
// InitializeKeepPrepared. The caller holds the slot.
func (s *Session) initialize(ctx context.Context, op string, keep bool, settle func()) error {
	if ctx.Err() == nil {
		s.tc.LaneOf(s.id).Connect(s.id) // the lane of InitProducerId, even with OwnConnection
	}
	version, err := s.beforeInit(ctx, keep)
	if err == nil {
		err = s.openLedger(ctx, version, keep)
	}
	if err != nil {
		return s.newError(op, isNeverSent, false, err)
	}
	s.mu.Lock()
	held := s.ident
	isInitializing := s.setState(statemachine.Initialize, nil)
	if !isInitializing { // closed concurrently
		defer s.mu.Unlock()
		return s.stateErrorLocked(op)
	}
	s.unlockAndNotify()

	res := s.sendInit(ctx, held, keep)
	s.mu.Lock()
	defer s.unlockAndNotify()
	if res.Err != nil {
		return s.initFailedLocked(op, keep, res)
	}
	next, ongoing := readInit(res.Resp)
	if next.ID < 0 || next.Epoch < 0 {
		s.setState(statemachine.InitFailed, nil)
		return s.newErrorLocked(op, 0, false, fmt.Errorf("invalid InitProducerId response: producer ID %d, epoch %d", next.ID, next.Epoch))
	}
	if settle != nil {
		s.unlockAndNotify()
		settle()
		s.mu.Lock()
	}
	if s.state != StateInitializing {
		return s.stateErrorLocked(op) // closed concurrently
	}
	s.adoptLocked(next)
	s.txnVersion = version
	s.markers = nil
	s.mustInit = false
	s.beginInitializes = false
	if keep && ongoing != coordinator.NoIdentity {
		s.adoptKeptLocked(ongoing, res.Node)
		return nil
	}
	s.setState(statemachine.Initialized, nil)
	return nil
}

// adoptKeptLocked makes the prepared transaction that InitProducerId has kept open the session's own, and moves
// the session to StatePrepared. ongoing is the identity with which the previous owner has written it, and node
// is the coordinator. s.mu is held.
func (s *Session) adoptKeptLocked(ongoing identity, node int32) {
	t := s.newTransaction(s.ident, s.txnVersion)
	t.closeGateLocked()
	t.registrar = node
	t.stage = stageSealed
	t.hasWork = true
	t.custody = custodyPrepared
	t.stored = PreparedTxn{
		TransactionalID: s.id, ProducerID: ongoing.ID, ProducerEpoch: ongoing.Epoch, TransactionVersion: s.txnVersion,
	}
	s.txn = t
	s.setState(statemachine.KeptPrepared, nil)
	s.startHeartbeatsLocked(t)
}

// beforeInit checks the cluster's capabilities and transaction version before any request
// that could abort a transaction is sent.
func (s *Session) beforeInit(ctx context.Context, keep bool) (version int16, err error) {
	if s.cfg.twoPhase {
		if err := s.requireTwoPhase(ctx, netclient.TwoPhaseCommit); err != nil {
			return 0, err
		}
	}
	if keep {
		if err := s.requireTwoPhase(ctx, netclient.KeepPrepared); err != nil {
			return 0, err
		}
	}
	if s.cfg.sessionTimeout > 0 || s.cfg.requireHeartbeat {
		ok, err := s.tc.Supports(ctx, string(netclient.TxnHeartbeat))
		if err != nil {
			return 0, err
		}
		if err := s.setSendsHeartbeats(ok); err != nil {
			return 0, err
		}
	}
	return s.tc.TransactionVersion(ctx, s.id, true)
}

// requireTwoPhase returns ErrTwoPhaseCommitUnsupported if the cluster lacks a capability of KIP-939.
func (s *Session) requireTwoPhase(ctx context.Context, capability netclient.Capability) error {
	ok, err := s.tc.Supports(ctx, string(capability))
	if err != nil {
		return err
	}
	if !ok {
		return ErrTwoPhaseCommitUnsupported
	}
	return nil
}

// bumpEpoch renews the identity of a ready session without changing its state, and reports whether it succeeded.
// Otherwise the next Begin reinitializes. The caller holds the slot.
func (s *Session) bumpEpoch(ctx context.Context, held identity) bool {
	res := s.sendInit(ctx, held, false)
	s.mu.Lock()
	defer s.mu.Unlock()
	next, _ := readInit(res.Resp)
	if res.Err != nil || next.ID < 0 {
		s.mustInit = true
		return false
	}
	s.adoptLocked(next)
	return true
}

// adoptLocked switches the session to a new identity and resets the sequence numbers. s.mu is held.
func (s *Session) adoptLocked(id identity) {
	if id != s.ident {
		sequenceMaps.Free(&s.seqs)
	}
	s.ident = id
	s.ledger.Hold(id)
}

// initFailedLocked returns the error for a failed InitProducerId. It moves the session to StateFatalError, or to
// StateUninitialized if the call may be repeated. s.mu is held.
func (s *Session) initFailedLocked(op string, keep bool, res transport.Result) error {
	err := res.Err
	if errors.Is(err, kerr.InvalidTransactionTimeout) {
		err = fmt.Errorf("TransactionTimeout of %v is above the broker's transaction.max.timeout.ms: %w", s.timeoutLocked(), err)
	}
	f := flagIf(!res.Sent, isNeverSent)
	hasSuccessor := res.Class == transport.ClassFenced
	isPermanent := res.Class == transport.ClassFatal && !errors.Is(err, kgo.ErrClientClosed)
	if hasSuccessor || isPermanent {
		e := s.killLocked(op, f|flagIf(hasSuccessor, isFenced), err)
		e.MaybeSent = res.NoResponse
		return e
	}
	switch {
	case errors.Is(err, kerr.TransactionalIDAuthorizationFailed) && s.cfg.twoPhase:
		err = fmt.Errorf("missing WRITE or TWO_PHASE_COMMIT ACL on the transactional ID, or the broker has transaction.two.phase.commit.enable=false: %w", err)
	case errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
		err = fmt.Errorf("missing WRITE ACL on the transactional ID: %w", err)
	case res.Class == transport.ClassUnsupported && (keep || s.cfg.twoPhase):
		err = fmt.Errorf("%w: %w", ErrTwoPhaseCommitUnsupported, err)
	}
	s.setState(statemachine.InitFailed, nil)
	e := s.newErrorLocked(op, f, res.NoResponse, err)
	s.err = e
	return e
}
