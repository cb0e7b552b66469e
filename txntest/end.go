package txntest

import (
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// endTxnTV2 is the first EndTxn version that uses transaction version 2 (TV2)
// and so bumps the epoch.
const endTxnTV2 = 5

func handleEndTxn(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.EndTxnRequest)
	resp := req.ResponseKind().(*kmsg.EndTxnResponse)
	t, code := c.coordinate(req.TransactionalID)
	if t == nil && code == 0 {
		return nil, hangup
	}
	if t != nil {
		code = c.cluster.txns.endTxn(t, identity{req.ProducerID, req.ProducerEpoch}, req.Commit, req.Version >= endTxnTV2)
		if code == 0 && req.Version >= endTxnTV2 {
			resp.ProducerID, resp.ProducerEpoch = t.owner.id, t.owner.epoch
		}
		t.release()
	}
	resp.ErrorCode = code
	return resp, respond
}

// endTxn returns Kafka's error code for an EndTxn, and ends the transaction if
// the code is 0. bump is true if the request bumps the epoch. t is held.
func (co *coordinator) endTxn(t *transaction, who identity, commit, bump bool) int16 {
	if bump && co.c.txnVersion.Load() == 0 {
		t.poisoned = true
		return kerr.UnsupportedVersion.Code
	}
	if t.poisoned {
		return kerr.ConcurrentTransactions.Code
	}
	repeated := bump && t.last != nil && t.last.who == who && who != t.owner
	switch {
	case !repeated && (t.owner.id < 0 || who.id != t.owner.id):
		return kerr.InvalidProducerIDMapping.Code
	case !repeated && who.epoch != t.owner.epoch:
		return kerr.ProducerFenced.Code
	case t.state == stateOngoing: // and not repeated, since begin clears the last EndTxn
		return co.end(t, commit, bump)
	case t.preparing() && commit == t.committed():
		return kerr.ConcurrentTransactions.Code
	case t.preparing():
		return kerr.InvalidTxnState.Code
	case repeated:
		if t.last.commit == commit {
			return 0
		}
		return kerr.InvalidTxnState.Code
	case bump && !commit:
		return co.end(t, false, true) // bumps the epoch even without a transaction
	case !bump && t.complete() && commit == t.committed():
		return 0
	}
	return kerr.InvalidTxnState.Code
}

// end commits or aborts the ongoing transaction, if any, and bumps the epoch if
// bump is set. t is held.
func (co *coordinator) end(t *transaction, commit, bump bool) int16 {
	if t.outdated {
		return kerr.NotCoordinator.Code
	}
	if t.state != stateOngoing {
		t.started = co.c.clock.now()
	}
	t.stopAlarms()
	t.serial++
	t.last = &endTxnCall{t.owner, commit}
	if bump {
		t.previous = t.owner
	}
	t.pending = &txnOutcome{transactionalID: t.id, producer: t.inKfake, commit: commit}
	newProducerID := t.inKfake.epoch >= lastEpoch // cannot stall: the response needs the ID that kfake assigns
	if bump && t.owner.epoch < math.MaxInt16 {
		t.owner.epoch++
	}
	if t.state == stateOngoing && !newProducerID && co.stall(t) {
		t.state = statePrepareAbort
		if commit {
			t.state = statePrepareCommit
		}
		return 0
	}
	return co.writeMarkers(t, bump)
}

// stall queues t's markers if StallMarkers is active or a partition lacks replicas, and reports
// whether it did.
func (co *coordinator) stall(t *transaction) bool {
	if co.awaitReplicas(t) {
		return true
	}
	co.mu.Lock()
	defer co.mu.Unlock()
	if co.stalls > 0 {
		co.waiting = append(co.waiting, t)
	}
	return co.stalls > 0
}

// writeMarkers writes the markers for t.pending through kfake and notifies the
// share groups. If bump is set, it also bumps kfake's epoch.
func (co *coordinator) writeMarkers(t *transaction, bump bool) int16 {
	outcome, began := *t.pending, time.Now()
	t.pending = nil
	done, err := co.dropMarkers(t, outcome.commit)
	defer done()
	if err != nil {
		return kerr.UnknownServerError.Code
	}
	writer, hasSkipped := outcome.producer, t.hasSkipped
	if hasSkipped {
		t.hasSkipped = false
		co.bumpBeforeAbort(t) // without records, realign does it
		writer.epoch++
	}
	needsBumpedMarker := bump && !outcome.commit && (co.c.txnVersion.Load() < 2 || hasSkipped)
	bumped := needsBumpedMarker && co.bumpBeforeAbort(t)
	if code := co.endWithoutStaleOffsets(t, outcome.commit, bump && !bumped); code != 0 {
		return code
	}
	co.c.producers.add(t, writer, bump, began)
	t.owner = t.inKfake
	t.state = stateCompleteAbort
	if outcome.commit {
		t.state = stateCompleteCommit
	}
	t.partitions = nil
	co.c.share.transactionEnded(outcome)
	return 0
}

// endInKfake ends kfake's transaction, if any, and bumps kfake's epoch to match
// the owner's.
func (co *coordinator) endInKfake(t *transaction, commit, bump bool) int16 {
	admin := co.adminAt(t)
	highest := co.c.kfakeKeys[int16(kmsg.EndTxn)].MaxVersion
	call := func(commit bool) (*kmsg.EndTxnResponse, int16) {
		req := kmsg.NewPtrEndTxnRequest()
		req.Version = min(highest, endTxnTV2-1)
		if bump {
			req.Version = min(highest, endTxnTV2)
		}
		req.TransactionalID, req.Commit = t.id, commit
		req.ProducerID, req.ProducerEpoch = t.inKfake.id, t.inKfake.epoch
		kresp, err := admin.call(req)
		if err != nil {
			return nil, kerr.UnknownServerError.Code
		}
		resp := kresp.(*kmsg.EndTxnResponse)
		return resp, resp.ErrorCode
	}
	resp, code := call(commit)
	if code == kerr.InvalidTxnState.Code {
		code = 0 // kfake has no ongoing transaction, but its epoch may need a bump
	}
	if code == 0 && bump && highest >= endTxnTV2 && resp.ProducerID < 0 {
		resp, code = call(false) // an abort bumps the epoch even without a transaction
	}
	if code != 0 {
		return code
	}
	if bump && highest >= endTxnTV2 {
		t.inKfake = identity{resp.ProducerID, resp.ProducerEpoch}
	}
	return co.realign(t)
}

// realign bumps kfake's epoch until it matches the owner's.
func (co *coordinator) realign(t *transaction) int16 {
	for t.inKfake.id == t.owner.id && t.inKfake.epoch < t.owner.epoch {
		next, code := co.initKfake(t, t.inKfake)
		if code != 0 {
			return code
		}
		t.inKfake = next
	}
	return 0
}

// initKfake sends InitProducerId to kfake, with a timeout that never expires.
func (co *coordinator) initKfake(t *transaction, who identity) (identity, int16) {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.Version = co.c.kfakeKeys[req.Key()].MaxVersion
	req.TransactionalID, req.TransactionTimeoutMillis = &t.id, int32(ownConfigs[maxTimeoutConfig].kfake)
	if !co.c.canAlterConfigs() {
		req.TransactionTimeoutMillis = int32(min(co.c.config(maxTimeoutConfig), math.MaxInt32)) // the most that kfake accepts
	}
	req.ProducerID, req.ProducerEpoch = who.id, who.epoch
	kresp, err := co.adminAt(t).call(req)
	if err != nil {
		return noIdentity, kerr.UnknownServerError.Code
	}
	resp := kresp.(*kmsg.InitProducerIDResponse)
	return identity{resp.ProducerID, resp.ProducerEpoch}, resp.ErrorCode
}
