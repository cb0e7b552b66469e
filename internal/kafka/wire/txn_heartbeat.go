package wire

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// TxnHeartbeatRequest (KIP-1309) notifies the transaction coordinator that a
// transactional producer is alive. Create one with [NewTxnHeartbeatRequest].
type TxnHeartbeatRequest struct {
	message

	// TransactionalID is the ID whose session is alive.
	TransactionalID string

	// ProducerID and ProducerEpoch are the current identity of the producer.
	ProducerID    int64
	ProducerEpoch int16
}

// NewTxnHeartbeatRequest returns a request with the default key.
func NewTxnHeartbeatRequest() *TxnHeartbeatRequest {
	return &TxnHeartbeatRequest{message: message{ApiKey: TxnHeartbeatKey}}
}

// Key returns ApiKey, or the default.
func (v *TxnHeartbeatRequest) Key() int16 { return v.keyOr(TxnHeartbeatKey) }

// AppendTo appends the body.
func (v *TxnHeartbeatRequest) AppendTo(dst []byte) []byte {
	dst = kbin.AppendCompactString(dst, v.TransactionalID)
	dst = kbin.AppendInt64(dst, v.ProducerID)
	dst = kbin.AppendInt16(dst, v.ProducerEpoch)
	return appendTags(dst, &v.UnknownTags)
}

// ReadFrom parses the body.
func (v *TxnHeartbeatRequest) ReadFrom(src []byte) error {
	b := kbin.Reader{Src: src}
	v.TransactionalID = b.CompactString()
	v.ProducerID = b.Int64()
	v.ProducerEpoch = b.Int16()
	return finish(&b, &v.UnknownTags)
}

// ResponseKind returns an empty [*TxnHeartbeatResponse] of the same key.
func (v *TxnHeartbeatRequest) ResponseKind() kmsg.Response {
	return &TxnHeartbeatResponse{response{message: message{ApiKey: v.Key()}}}
}

// TxnHeartbeatResponse is the response to a [TxnHeartbeatRequest].
type TxnHeartbeatResponse struct{ response }

// Key returns the key of the request.
func (v *TxnHeartbeatResponse) Key() int16 { return v.keyOr(TxnHeartbeatKey) }

// RequestKind returns an empty [*TxnHeartbeatRequest] of the same key.
func (v *TxnHeartbeatResponse) RequestKind() kmsg.Request {
	return &TxnHeartbeatRequest{message: message{ApiKey: v.Key()}}
}
