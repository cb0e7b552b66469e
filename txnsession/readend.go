package txnsession

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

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
	r := reply{result: classifyEnd(res, ctx.Err() != nil), err: res.Err}
	if t.ident.epoch > lastEpoch && errors.Is(res.Err, kerr.UnknownServerError) {
		r.err = fmt.Errorf("%w: %w", errStuckOpen, res.Err)
	}
	if r.result == resultDone {
		r.resp, r.node = res.Resp.(*kmsg.EndTxnResponse), res.Node
		if t.tv2() || !s.mayBeStale(t, res.Node) {
			return r
		}
		r.result, r.err = resultInDoubt, errStaleCoordinator
	}
	switch r.result {
	case resultInDoubt, resultRejected, resultAbortable:
		found, err := s.inquire(ctx, t)
		if err != nil {
			r.err = errors.Join(r.err, err)
		} else if found.Verdict == Unknown { // the error code alone would hide a missing ACL
			r.err = fmt.Errorf("%w (%s)", r.err, found.Evidence.Text)
		}
		if found.blind && res.Class == transport.ClassFenced {
			found.owner = ownerUnknowable // before Kafka 3.0, a timeout gets the same code as a takeover
		}
		if err != nil { // the search was interrupted: the next one may find the marker
			found.blind = false
			if found.owner == ownerNobody {
				found.owner = ownerUnclear
			}
		}
		r.found = found
	}
	return r
}

// classifyEnd classifies the result of an EndTxn. ctxDone is true if the caller's
// context stopped the retries.
func classifyEnd(res transport.Result, ctxDone bool) endResult {
	if res.Err == nil {
		return resultDone
	}
	ke, ok := errors.AsType[*kerr.Error](res.Err)
	if !ok || res.Class.Retries() || ctxDone {
		return resultInconclusive
	}
	switch ke.Code {
	case kerr.TransactionAbortable.Code:
		return resultAbortable
	case kerr.InvalidTxnState.Code, kerr.ProducerFenced.Code, kerr.InvalidProducerEpoch.Code,
		kerr.InvalidProducerIDMapping.Code, kerr.TransactionalIDNotFound.Code:
		return resultRejected
	}
	if res.Class == transport.ClassDenied && res.Sent {
		return resultDenied
	}
	return resultInconclusive
}

var errStaleCoordinator = errors.New("the broker that responded may no longer be the coordinator and may not know the transaction")

// mayBeStale reports whether a node may have acknowledged EndTxn without applying
// it. Before TV2 all transactions of a session have the same epoch. A
// coordinator that was frozen and replaced before this transaction began treats its
// commit as a retry of the previous one and reports success.
func (s *Session) mayBeStale(t *transaction, node int32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	nobodyKnows := s.kind.Resumed && t.stored.StartMillis == 0 // AllowResumeOldRules
	perhaps := !nobodyKnows && t.registrar != node
	t.endInDoubt = t.endInDoubt || perhaps
	return perhaps
}
