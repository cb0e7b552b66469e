package coordinator

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// EndClass is what the result of an EndTxn says about that request.
type EndClass uint8

// The classes. After the last three, the request has had no effect, but an earlier copy of it may have.
const (
	EndInconclusive EndClass = iota // it may or may not have been applied
	EndDone                         // it was accepted
	EndAbortable                    // the transaction can only be aborted
	EndRejected                     // it does not match the coordinator's identity or state
	EndDenied                       // an ACL is missing
)

// ClassifyEnd classifies the result of an EndTxn. ctxDone is true if the caller's
// context stopped the retries.
func ClassifyEnd(res transport.Result, ctxDone bool) EndClass {
	if res.Err == nil {
		return EndDone
	}
	ke, ok := errors.AsType[*kerr.Error](res.Err)
	if !ok || res.Class.Retries() || ctxDone {
		return EndInconclusive
	}
	switch ke.Code {
	case kerr.TransactionAbortable.Code:
		return EndAbortable
	case kerr.InvalidTxnState.Code, kerr.ProducerFenced.Code, kerr.InvalidProducerEpoch.Code,
		kerr.InvalidProducerIDMapping.Code, kerr.TransactionalIDNotFound.Code:
		return EndRejected
	}
	if res.Class == transport.ClassDenied && res.Sent {
		return EndDenied
	}
	return EndInconclusive
}
