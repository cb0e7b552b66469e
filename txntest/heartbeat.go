package txntest

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

func newTxnHeartbeat() kmsg.Request { return wire.NewTxnHeartbeatRequest() }

func heartbeatAdded(cfg *config) int16 {
	if cfg.kip1309 {
		return 0
	}
	return -1
}

// handleTxnHeartbeat keeps the session of a transactional ID alive.
func handleTxnHeartbeat(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*wire.TxnHeartbeatRequest)
	resp := req.ResponseKind().(*wire.TxnHeartbeatResponse)
	t, code := c.coordinate(req.TransactionalID)
	if t == nil && code == 0 {
		return nil, hangup
	}
	if t != nil {
		code = c.cluster.txns.heartbeat(t, identity{req.ProducerID, req.ProducerEpoch})
		t.release()
	}
	resp.ErrorCode = code
	return resp, respond
}

// heartbeat records a heartbeat. If the coordinator has aborted the
// transaction, the owner gets TRANSACTION_ABORTABLE rather than
// PRODUCER_FENCED, because no other producer has the ID.
func (co *coordinator) heartbeat(t *transaction, who identity) int16 {
	if t.timedOut == who && who != noIdentity {
		return kerr.TransactionAbortable.Code
	}
	code := t.checkOwner(who)
	if code == 0 {
		t.heartbeatAt = co.c.clock.now()
	}
	return code
}
