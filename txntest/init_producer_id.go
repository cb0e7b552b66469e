package txntest

import (
	"cmp"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

func newInitProducerID() kmsg.Request { return wire.NewInitProducerIDRequest() }

func initProducerIDAdded(cfg *config) int16 {
	switch {
	case cfg.kip1309:
		return wire.SessionTimeoutVersion
	case cfg.kip939:
		return wire.TwoPhaseCommitVersion
	}
	return -1
}

func handleInitProducerID(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*wire.InitProducerIDRequest)
	resp := req.ResponseKind().(*wire.InitProducerIDResponse)
	if req.TransactionalID == nil || *req.TransactionalID == "" {
		return c.initIdempotent(req, resp)
	}
	resp.ProducerID, resp.ProducerEpoch = -1, -1
	t, code := c.coordinate(*req.TransactionalID)
	if t == nil && code == 0 {
		return nil, hangup
	}
	if t == nil {
		resp.ErrorCode = code
		return resp, respond
	}
	defer t.release()
	if req.Enable2Pc {
		may, err := c.mayTwoPhase(t.id)
		if err != nil {
			return nil, hangup
		}
		if !may {
			resp.ErrorCode = kerr.TransactionalIDAuthorizationFailed.Code
			return resp, respond
		}
	}
	if c.cluster.txns.forgetIfExpired(t) != nil {
		return nil, hangup
	}
	resp.ErrorCode = c.cluster.txns.initProducerID(t, req, resp)
	if resp.ErrorCode == 0 {
		resp.ProducerID, resp.ProducerEpoch = t.owner.id, t.owner.epoch
	}
	return resp, respond
}

// initIdempotent forwards an idempotent producer's request, at a version that
// kfake supports.
func (c *conn) initIdempotent(req *wire.InitProducerIDRequest, resp *wire.InitProducerIDResponse) (kmsg.Response, action) {
	plain := req.InitProducerIDRequest
	plain.Version = min(plain.Version, c.cluster.kfakeKeys[req.Key()].MaxVersion)
	kresp, err := c.call(&plain)
	if err != nil {
		return nil, hangup
	}
	got := kresp.(*kmsg.InitProducerIDResponse)
	resp.ErrorCode, resp.ProducerID, resp.ProducerEpoch = got.ErrorCode, got.ProducerID, got.ProducerEpoch
	return resp, respond
}

// initProducerID handles InitProducerId as Kafka does. t is held.
func (co *coordinator) initProducerID(t *transaction, req *wire.InitProducerIDRequest, resp *wire.InitProducerIDResponse) int16 {
	timeout := time.Duration(req.TransactionTimeoutMillis) * time.Millisecond
	who := identity{req.ProducerID, req.ProducerEpoch}
	isRecovery := who.id >= 0 && t.owner.id >= 0 // Kafka ignores the identity for a new transactional ID
	switch {
	case (who.id == -1) != (who.epoch == -1):
		return kerr.InvalidRequest.Code
	case req.KeepPreparedTxn && !co.c.cfg.kip939:
		return kerr.UnsupportedVersion.Code
	case !req.Enable2Pc && (timeout <= 0 || timeout.Milliseconds() > co.c.config(maxTimeoutConfig)):
		return kerr.InvalidTransactionTimeout.Code
	case t.poisoned || t.preparing():
		return kerr.ConcurrentTransactions.Code
	case isRecovery && !t.mayInit(who, req.KeepPreparedTxn):
		return kerr.ProducerFenced.Code
	}
	if t.outdated {
		return kerr.NotCoordinator.Code
	}
	switch {
	case t.state == stateOngoing && req.KeepPreparedTxn:
		resp.OngoingTxnProducerID, resp.OngoingTxnProducerEpoch = t.inKfake.id, t.inKfake.epoch
		if code := co.keepPrepared(t); code != 0 {
			return code
		}
	case t.state == stateOngoing && co.c.cfg.abortWithoutBump:
		return cmp.Or(co.end(t, false, false), kerr.ConcurrentTransactions.Code)
	case t.state == stateOngoing:
		// Kafka aborts in the background, and the client retries.
		if code := co.abort(t); code != 0 {
			return code
		}
		t.timedOut = noIdentity
		return kerr.ConcurrentTransactions.Code
	default:
		if code := co.nextOwner(t, who, isRecovery); code != 0 {
			return code
		}
	}
	t.timeout, t.session = timeout, max(0, time.Duration(req.TransactionSessionTimeoutMillis)*time.Millisecond)
	if req.Enable2Pc {
		t.timeout = 0
	}
	if t.state == stateOngoing { // a recovered transaction now depends on the new owner's session
		co.watchTimeout(t)
		t.heartbeatAt = co.c.clock.now()
		co.watchSession(t)
	}
	return 0
}

// nextOwner assigns the next identity when no transaction is ongoing. If
// isRecovery is set, who is the identity that the owner is recovering with
// (KIP-360).
func (co *coordinator) nextOwner(t *transaction, who identity, isRecovery bool) int16 {
	if isRecovery && who == t.previous && who.id == t.owner.id && t.owner.epoch == lastEpoch {
		return kerr.UnknownServerError.Code // like Kafka, which cannot bump past the last epoch
	}
	t.last, t.timedOut = nil, noIdentity
	t.state, t.started = stateEmpty, time.Time{}
	if isRecovery && who == t.previous {
		return 0 // the owner missed the current identity: the response was lost, or the coordinator aborted
	}
	recoverAs := noIdentity
	if isRecovery {
		recoverAs = t.inKfake
	}
	next, code := co.initKfake(t, recoverAs)
	if code == kerr.InvalidProducerIDMapping.Code && isRecovery { // the ID has expired in kfake
		isRecovery = false
		next, code = co.initKfake(t, noIdentity)
	}
	if code != 0 {
		return code
	}
	t.previous = noIdentity
	if isRecovery {
		t.previous = t.owner
	}
	t.owner, t.inKfake = next, next
	return 0
}

// keepPrepared transfers a prepared transaction to a new owner (KIP-939), which
// can only commit or abort it. The owner gets the next epoch, or a new producer
// ID if epochs are exhausted. kfake's transaction retains the old identity
// until it ends.
func (co *coordinator) keepPrepared(t *transaction) int16 {
	next := identity{t.owner.id, t.owner.epoch + 1}
	if t.owner.epoch >= lastEpoch {
		req := kmsg.NewPtrInitProducerIDRequest()
		req.Version = min(4, co.c.kfakeKeys[req.Key()].MaxVersion)
		kresp, err := co.adminAt(t).call(req)
		if err != nil {
			return kerr.UnknownServerError.Code
		}
		resp := kresp.(*kmsg.InitProducerIDResponse)
		if resp.ErrorCode != 0 {
			return resp.ErrorCode
		}
		next = identity{resp.ProducerID, resp.ProducerEpoch}
	}
	t.owner, t.previous = next, noIdentity
	return 0
}
