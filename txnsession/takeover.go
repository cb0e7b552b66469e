package txnsession

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

var errEpochRejected = errors.New("the coordinator rejected the producer epoch, but there is no evidence that another session has taken over; create a new session")

// errStuckOpen is for transactions at epoch 32767. This library begins none there, but other
// clients do after a timeout at the last epoch.
var errStuckOpen = errors.New("brokers before Kafka 4.3 cannot end a transaction at producer epoch 32767, and it stays open until they are upgraded: use another transactional ID, and kafka-transactions.sh abort to release its partitions")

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
	call, _ := s.initCall(coordinator.NoIdentity, keep, false)
	res := lane.Do(ctx, call)
	lateUntil := s.tc.RecordTakeover(s.id, res)
	s.mu.Lock()
	s.late.takeoverUntil = lateUntil
	s.mu.Unlock()
	if res.Class == transport.ClassFenced {
		res.Class = transport.ClassUnknown // the request had no epoch that could be stale
	}
	if errors.Is(res.Err, kerr.UnknownServerError) && ctx.Err() == nil {
		if st, err := coordinator.DescribeConfirmed(ctx, s.tc, s.id); err == nil && st.IsOngoing() && st.ProducerEpoch > coordinator.LastEpoch {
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
	who, now, err := s.whoOwns(ctx, held)
	switch {
	case ctx.Err() != nil:
		return notSent(transport.ClassRetriable, err)
	case who == ownerOther:
		return notSent(transport.ClassFenced, kerr.ProducerFenced)
	case who == ownerUnknowable:
		return notSent(transport.ClassFatal, timedOutOrFenced(kerr.ProducerFenced))
	}
	for repeated := false; ; {
		send, expired := held, who == ownerNobody
		if who == ownerUs {
			send = now // ending a transaction may have bumped the epoch
			held = s.adoptRenewal(held, now)
		}
		call, timeout := s.initCall(send, keep, expired)
		// If this request aborts our transaction and bumps the epoch to the last one, the
		// broker fails every retry with UNKNOWN_SERVER_ERROR.
		nearEnd := !repeated && send.Epoch >= coordinator.LastEpoch-1
		if nearEnd {
			call.StopIf = func(r transport.Result) bool { return errors.Is(r.Err, kerr.UnknownServerError) }
		}
		again := lane.Do(ctx, call)
		again.Sent, again.NoResponse = again.Sent || res.Sent, again.NoResponse || res.NoResponse
		res = again
		s.mu.Lock()
		s.lostInit.record(send, expired, timeout, res)
		s.mu.Unlock()
		rejected, serverError := mayBeFence(res.Err), errors.Is(res.Err, kerr.UnknownServerError)
		if !rejected && (!serverError || ctx.Err() != nil) {
			return res
		}
		// The coordinator may have ended our transaction meanwhile, or have restarted: then
		// it has forgotten which identity came before the current one.
		who, now, err = s.whoOwns(ctx, held)
		switch {
		case who == ownerUs && now != send:
			continue
		case serverError && nearEnd && ctx.Err() == nil && who != ownerOther:
			repeated = true // the error may be transient, as with any other request
			continue
		case who == ownerOther:
			res.Class = transport.ClassFenced
		case who == ownerUnknowable:
			res.Class, res.Err = transport.ClassFatal, timedOutOrFenced(res.Err)
		case ctx.Err() != nil:
			res.Class, res.Err = transport.ClassUnknown, errors.Join(err, res.Err)
		case rejected || who == ownerUnclear && err == nil: // a retry would fail the same way
			res.Class, res.Err = transport.ClassFatal, fmt.Errorf("%w: %w", errEpochRejected, res.Err)
		}
		return res
	}
}

// lostInit is an InitProducerId that got no response and may still take effect. The resulting identity would
// be ours. The session's mu guards it.
type lostInit struct {
	sent          identity
	timeoutMillis int32 // if it was to renew an expired ID, else 0: see renewalTimeout
}

var noLostInit = lostInit{sent: coordinator.NoIdentity}

// record updates l with the result of an InitProducerId.
func (l *lostInit) record(sent identity, expired bool, timeoutMillis int32, res transport.Result) {
	if res.Err == nil {
		*l = noLostInit
	} else if res.NoResponse {
		l.sent = sent
		if expired {
			l.timeoutMillis = timeoutMillis
		}
	}
}

// hasRenewed reports whether st results from l, which gave the expired ID a new producer ID.
func (l *lostInit) hasRenewed(st txnState) bool {
	return l.timeoutMillis != 0 && st.TimeoutMillis == l.timeoutMillis && st.IsEmpty() && st.ProducerEpoch == 0
}

// renewalTimeout returns the transaction timeout for an InitProducerId that renews an
// expired ID. It is shorter than the configured one by a random 1% and 100 ms at most, but by at
// least 1 ms.
//
// The coordinator assigns a new producer ID, and rejects a retry because that names the old one.
// If the first response is lost, the ID looks as if a successor had taken over. Only the timeout,
// which DescribeTransactions reports, shows whose request it was.
//
// Adopting any identity that has no transaction yet would fence a successor that has just started.
func (l *lostInit) renewalTimeout(configured time.Duration) int32 {
	if l.timeoutMillis != 0 {
		return l.timeoutMillis // the earlier request may still arrive
	}
	millis := int32(configured / time.Millisecond)
	return max(1, millis-1-rand.Int32N(min(max(millis/100, 1), 100)))
}

// adoptRenewal returns the identity that the session holds, given that now is its own. If now
// comes from a renewal without a response, the session adopts it, because the next InitProducerId
// erases the evidence and may get no response either.
func (s *Session) adoptRenewal(held, now identity) identity {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lostInit.timeoutMillis == 0 || now == held {
		return held
	}
	s.adoptLocked(now)
	s.lostInit = noLostInit
	return now
}

// notSent is the result of a request that was not worth sending.
func notSent(class transport.Class, err error) transport.Result {
	return transport.Result{Version: -1, Node: -1, Class: class, Err: err}
}

// initCall builds the request with the minimum version that the session's options
// require: a broker that does not know Enable2Pc or KeepPreparedTxn must not apply the
// rest. It also returns the timeout that the coordinator will report.
func (s *Session) initCall(held identity, keep, expired bool) (_ transport.Call, timeoutMillis int32) {
	s.mu.Lock()
	heartbeats, timeoutMillis := s.heartbeats.enabled, int32(s.timeoutLocked()/time.Millisecond)
	if expired && !s.cfg.twoPhase {
		timeoutMillis = s.lostInit.renewalTimeout(s.timeoutLocked())
	}
	s.mu.Unlock()
	c := transport.Call{Target: transport.TxnCoordinator(s.id), BeforeRetry: s.ledger.BeforeInitRetry}
	plain := kmsg.NewInitProducerIDRequest()
	plain.TransactionalID = kmsg.StringPtr(s.id)
	plain.TransactionTimeoutMillis = timeoutMillis
	plain.ProducerID, plain.ProducerEpoch = held.ID, held.Epoch
	if !keep && !s.cfg.twoPhase && !heartbeats {
		c.MaxVersion = 5
		c.New = func() kmsg.Request { req := plain; return &req }
		c.Code = func(r kmsg.Response) (int16, string) { return r.(*kmsg.InitProducerIDResponse).ErrorCode, "" }
		return c, timeoutMillis
	}
	if s.cfg.twoPhase {
		timeoutMillis = math.MaxInt32
	}
	c.MinVersion = 6
	if heartbeats {
		c.MinVersion = 7
	}
	c.New = func() kmsg.Request {
		req := wire.NewInitProducerIDRequest()
		req.InitProducerIDRequest = plain
		req.Enable2Pc, req.KeepPreparedTxn = s.cfg.twoPhase, keep
		if heartbeats {
			req.TransactionSessionTimeoutMillis = int32(s.cfg.sessionTimeout / time.Millisecond)
		}
		return req
	}
	c.Code = func(r kmsg.Response) (int16, string) { return r.(*wire.InitProducerIDResponse).ErrorCode, "" }
	return c, timeoutMillis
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
