package txnsession

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/txn/owner"
)

// errStuckOpen is for transactions at epoch 32767. This library begins none there, but other
// clients do after a timeout at the last epoch.
var errStuckOpen = errors.New("brokers before Kafka 4.3 cannot end a transaction at producer epoch 32767, and it stays open until they are upgraded: " +
	"use another transactional ID, and abort it with kafka-transactions.sh in each partition that \"ktxn hanging\" lists")

// sendInit sends InitProducerId for an Initialize. Sessions of one ID take turns: see
// transport.Client.TakeTurn. A result of ClassFenced means that there certainly is another
// owner.
func (s *Session) sendInit(ctx context.Context, held identity, keep bool) transport.Result {
	lane, release, err := s.tc.TakeTurn(ctx, s.id)
	if err != nil {
		return notSent(transport.ClassRetriable, err)
	}
	defer release()
	if held == coordinator.NoIdentity {
		return s.takeOver(ctx, lane, keep)
	}
	return s.renewIdentity(ctx, lane, held, keep)
}

// takeOver sends the first InitProducerId of a session. It names no identity, so that the
// coordinator fences whoever has the transactional ID.
func (s *Session) takeOver(ctx context.Context, lane *transport.Lane, keep bool) transport.Result {
	call, timeout := s.initCall(owner.Takeover, coordinator.NoIdentity, keep)
	if s.tagsTimeout(owner.Takeover) {
		call.OnMayArrive = func() { s.tc.RecordLateTakeover(s.id, timeout.Millis) }
	}
	res := lane.Do(ctx, call)
	late := s.tc.LateTakeovers(s.id)
	s.mu.Lock()
	s.tenure.RecordTakeover(timeout, late)
	s.mu.Unlock()
	if res.Class == transport.ClassFenced {
		res.Class = transport.ClassUnknown // the request had no epoch that could be stale
	}
	if errors.Is(res.Err, kerr.UnknownServerError) && ctx.Err() == nil {
		st, err := coordinator.DescribeConfirmed(ctx, s.tc, s.id)
		isStuck := err == nil && st.IsOngoing() && st.ProducerEpoch > coordinator.LastEpoch
		if isStuck {
			res.Err = fmt.Errorf("%w: %w", errStuckOpen, res.Err)
		}
	}
	return res
}

// renewIdentity sends a later InitProducerId, with the identity that the session holds
// (KIP-360). It checks the owner first, so that a session fenced long ago does not abort
// its successor's transaction: the coordinator aborts the open transaction before it
// compares the epochs.
func (s *Session) renewIdentity(ctx context.Context, lane *transport.Lane, held identity, keep bool) (res transport.Result) {
	who, ours, err := s.whoOwns(ctx, held)
	switch {
	case ctx.Err() != nil:
		return notSent(transport.ClassRetriable, cmp.Or(err, context.Cause(ctx)))
	case who == owner.Other:
		return notSent(transport.ClassFenced, kerr.ProducerFenced)
	case who == owner.Unknowable:
		return notSent(transport.ClassFatal, errOwnerUnknown)
	case transport.CannotDescribe(err) && !keep:
		if res = s.abortBeforeRenewal(ctx, lane, ours); errors.Is(res.Err, errOwnerUnknown) {
			return res
		}
	}
	isRepeat := false // an attempt near the last epoch has failed with a server error, and the identity is unchanged
	for {
		sent := ours
		kind := renewalKind(who)
		// If this request aborts our transaction and bumps the epoch to the last one, the
		// broker fails every retry with UNKNOWN_SERVER_ERROR. Kafka 4.0.0 bumps it by two.
		isNearEnd := !isRepeat && sent.Epoch >= coordinator.LastEpoch-2
		call, timeout := s.initCall(kind, sent, keep)
		if isNearEnd {
			call.StopIf = func(r transport.Result) bool { return errors.Is(r.Err, kerr.UnknownServerError) }
		}
		earlier := res
		res = lane.Do(ctx, call)
		revived, needsRenewal := s.recordRenewal(kind, held, sent, timeout, res)
		if needsRenewal {
			who = owner.Us
			ours = revived
			continue
		}
		res.AddAttemptsOf(earlier)
		isRejected := mayBeFence(res.Err)
		isServerError := errors.Is(res.Err, kerr.UnknownServerError) && ctx.Err() == nil
		if !isRejected && !isServerError {
			return res
		}
		// The coordinator may have ended our transaction meanwhile, or have restarted: then
		// it has forgotten which identity came before the current one.
		who, ours, err = s.whoOwns(ctx, held)
		switch {
		case who == owner.Us && ours != sent:
			continue
		case who == owner.Other:
			res.Class = transport.ClassFenced
		case ctx.Err() != nil:
			res.Class = transport.ClassUnknown
			res.Err = errors.Join(err, res.Err)
		case isServerError && isNearEnd && who != owner.Unknowable:
			isRepeat = true // the error may be transient, as with any other request
			continue
		case who == owner.Unknowable, who == owner.Unclear && (isRejected || err == nil): // a retry would fail the same way
			res = asFatal(res, errOwnerUnknown)
		case isRejected:
			res = asFatal(res, errEpochRejected)
		}
		return res
	}
}

// abortBeforeRenewal replaces the check of the owner on Kafka 2.5 to 2.8, which cannot describe the ID. The result has
// errOwnerUnknown if the renewal must not be sent. Any other failure is left to the renewal.
//
// A renewal that finds a transaction open aborts it and bumps the epoch, and its retry is rejected. Without a query,
// the transaction's writer cannot learn the new epoch and must stop, whether it is this session or a successor. EndTxn
// compares the epochs first, and bumps none: it ends the session's own transaction, and leaves a successor's alone. A
// late copy is harmless, because the session begins nothing until the renewal has succeeded.
func (s *Session) abortBeforeRenewal(ctx context.Context, lane *transport.Lane, held identity) transport.Result {
	versions, err := s.tc.CoordinatorVersions(ctx, s.id)
	if err != nil || !versions.AbortPredictsRenewal() {
		return transport.Result{}
	}
	res := lane.Do(ctx, coordinator.EndBeforeTV2(s.id, held, false))
	s.mu.Lock()
	defer s.mu.Unlock()
	// A renewal that got no response may have bumped the epoch. Only its repeat can show that.
	if res.Class == transport.ClassFenced && !s.tenure.HasLostRenewal() {
		return asFatal(res, errOwnerUnknown)
	}
	return res
}

// asFatal returns a failed request's result as one that stops the session for a reason.
func asFatal(res transport.Result, reason error) transport.Result {
	res.Class = transport.ClassFatal
	res.Err = explained(reason, res.Err)
	return res
}

// renewalKind returns the kind of InitProducerId that renews an ID with the given owner.
func renewalKind(who owner.Who) owner.InitKind {
	if who == owner.Nobody {
		return owner.Revival
	}
	return owner.Renewal
}

// recordRenewal records the result of a renewal or revival in the session's tenure. needsRenewal is true after the
// revival of a two-phase session's ID: a renewal of the identity revived must then send Enable2Pc (see initCall).
func (s *Session) recordRenewal(kind owner.InitKind, held, sent identity, timeout owner.InitTimeout, res transport.Result) (revived identity, needsRenewal bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tenure.RecordRenewal(held, sent, timeout, res, mayBeFence(res.Err))
	isRevived := kind == owner.Revival && res.Err == nil
	if !isRevived || !s.cfg.twoPhase {
		return coordinator.NoIdentity, false
	}
	revived, _ = readInit(res.Resp)
	s.tenure.RecordRevival(held, revived)
	return revived, true
}

// notSent is the result of a request that was not worth sending.
func notSent(class transport.Class, err error) transport.Result {
	return transport.Result{Version: -1, Node: -1, Class: class, Err: err}
}

// tagsTimeout reports whether a kind of InitProducerId carries a tag: see internal/txn/owner/tenure.go. A revival always does, because
// the coordinator rejects its retry, which names the old producer ID.
func (s *Session) tagsTimeout(kind owner.InitKind) bool {
	return kind == owner.Revival || !s.cfg.hasExactTimeout && !s.cfg.twoPhase
}

// initCall builds the request with the minimum version that the session's options
// require: a broker that does not know Enable2Pc or KeepPreparedTxn must not apply the
// rest. It also returns the timeout that the coordinator will report.
//
// Enable2Pc erases the tag, so a revival leaves it to a renewal that follows.
func (s *Session) initCall(kind owner.InitKind, held identity, keep bool) (transport.Call, owner.InitTimeout) {
	s.mu.Lock()
	heartbeats := s.heartbeats.enabled
	timeout := owner.InitTimeout{Millis: int32(s.timeoutLocked() / time.Millisecond)}
	if s.tagsTimeout(kind) {
		timeout = s.tenure.Tagged(s.timeoutLocked(), kind)
	}
	s.mu.Unlock()
	twoPhase := s.cfg.twoPhase && kind != owner.Revival
	keep = keep && kind != owner.Revival // an expired ID has no transaction
	c := transport.Call{Target: transport.TxnCoordinator(s.id), BeforeRetry: s.ledger.BeforeInitRetry}
	plain := kmsg.NewInitProducerIDRequest()
	plain.TransactionalID = kmsg.StringPtr(s.id)
	plain.TransactionTimeoutMillis = timeout.Millis
	plain.ProducerID, plain.ProducerEpoch = held.ID, held.Epoch
	if !keep && !twoPhase && !heartbeats {
		c.MaxVersion = 5
		c.New = func() kmsg.Request { req := plain; return &req }
		c.Code = func(r kmsg.Response) (int16, string) { return r.(*kmsg.InitProducerIDResponse).ErrorCode, "" }
		return c, timeout
	}
	switch {
	case keep:
		timeout = owner.InitTimeout{} // the open transaction may keep its own
	case twoPhase:
		timeout = owner.InitTimeout{Millis: math.MaxInt32}
	}
	c.MinVersion = 6
	if heartbeats {
		c.MinVersion = 7
	}
	c.New = func() kmsg.Request {
		req := wire.NewInitProducerIDRequest()
		req.InitProducerIDRequest = plain
		req.Enable2Pc = twoPhase
		req.KeepPreparedTxn = keep
		if heartbeats {
			req.TransactionSessionTimeoutMillis = int32(s.cfg.sessionTimeout / time.Millisecond)
		}
		return req
	}
	c.Code = func(r kmsg.Response) (int16, string) { return r.(*wire.InitProducerIDResponse).ErrorCode, "" }
	return c, timeout
}

// readInit returns the identity that the session has from now on, and that of the
// prepared transaction that remains open.
func readInit(r kmsg.Response) (next, ongoing identity) {
	switch r := r.(type) {
	case *kmsg.InitProducerIDResponse:
		return identity{ID: r.ProducerID, Epoch: r.ProducerEpoch}, coordinator.NoIdentity
	case *wire.InitProducerIDResponse:
		return identity{ID: r.ProducerID, Epoch: r.ProducerEpoch}, identity{ID: r.OngoingTxnProducerID, Epoch: r.OngoingTxnProducerEpoch}
	}
	return coordinator.NoIdentity, coordinator.NoIdentity
}
