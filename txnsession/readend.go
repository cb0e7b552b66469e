package txnsession

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// reply is what one attempt to commit or abort a transaction has shown.
type reply struct {
	answer answer
	resp   *kmsg.EndTxnResponse // of answerDone and answerDoubtful
	node   int32                // that gave resp
	err    error                // of the others: why
	found  finding              // what was found out after an answer that does not decide
}

// readEnd reads the answer to an EndTxn, and looks for evidence where it does not decide.
//
// A refusal proves only that this request had no effect: the same code is given to a
// commit that was fenced off and to the repetition of one that succeeded, and a
// coordinator that was frozen and replaced refuses by what it remembers.
func (s *Session) readEnd(ctx context.Context, t *transaction, res transport.Result) reply {
	r := reply{answer: classifyEnd(res, ctx.Err() != nil), err: res.Err}
	if t.ident.epoch > lastEpoch && errors.Is(res.Err, kerr.UnknownServerError) {
		r.err = fmt.Errorf("%w: %w", errStuckOpen, res.Err)
	}
	if r.answer == answerDone {
		r.resp, r.node = res.Resp.(*kmsg.EndTxnResponse), res.Node
		if t.newRules() || !s.perhapsFromMemory(t, res.Node) {
			return r
		}
		r.answer, r.err = answerDoubtful, errFromMemory
	}
	switch r.answer {
	case answerDoubtful, answerRefused, answerAbortable:
		found, err := s.inquire(ctx, t)
		if err != nil {
			r.err = errors.Join(r.err, err)
		}
		if found.blind && res.Class == transport.ClassFenced {
			found.owner = ownerOther // or the coordinator's own abort: before Kafka 3.0 nobody can tell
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

// classifyEnd says what kind of answer an EndTxn got; ctxEnded is true if the caller's
// context ended the attempts.
func classifyEnd(res transport.Result, ctxEnded bool) answer {
	if res.Err == nil {
		return answerDone
	}
	ke, ok := errors.AsType[*kerr.Error](res.Err)
	if !ok || res.Class.Retries() || ctxEnded {
		return answerNone
	}
	switch ke.Code {
	case kerr.TransactionAbortable.Code:
		return answerAbortable
	case kerr.InvalidTxnState.Code, kerr.ProducerFenced.Code, kerr.InvalidProducerEpoch.Code,
		kerr.InvalidProducerIDMapping.Code, kerr.TransactionalIDNotFound.Code:
		return answerRefused
	}
	if res.Class == transport.ClassDenied && res.Sent {
		return answerDenied
	}
	return answerNone
}

var errFromMemory = errors.New("the broker that answered may not know the transaction, because another may be its coordinator now")

// perhapsFromMemory reports whether a node may have answered EndTxn without applying it.
// Below transaction.version 2 all transactions of a session have the same epoch. A
// coordinator that was frozen and replaced before this transaction began takes its commit
// for a repetition of the last one, and answers that all is well.
func (s *Session) perhapsFromMemory(t *transaction, node int32) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	nobodyKnows := s.kind.Resumed && t.stored.StartMillis == 0 // AllowResumeOldRules
	perhaps := !nobodyKnows && t.registrar != node
	t.unanswered = t.unanswered || perhaps
	return perhaps
}
