package wire

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// TxnShareAcknowledgeRequest (KIP-1289) tells the leader of share partitions
// to acknowledge records when the transaction commits. Create one with
// [NewTxnShareAcknowledgeRequest].
type TxnShareAcknowledgeRequest struct {
	message

	// TransactionalID identifies the transaction that receives the acknowledgements.
	TransactionalID string

	// ProducerID and ProducerEpoch are the identity of that transaction.
	ProducerID    int64
	ProducerEpoch int16

	// GroupID is the share group.
	GroupID string

	// MemberID and MemberEpoch identify the member that acquired the records, as in
	// ShareGroupHeartbeat.
	MemberID    string
	MemberEpoch int32

	// Topics holds the acknowledgements, in the layout of ShareAcknowledge. The only valid
	// types are accept (1) and reject (3).
	Topics []kmsg.ShareAcknowledgeRequestTopic
}

// NewTxnShareAcknowledgeRequest returns a request with the default key.
func NewTxnShareAcknowledgeRequest() *TxnShareAcknowledgeRequest {
	return &TxnShareAcknowledgeRequest{message: message{ApiKey: TxnShareAcknowledgeKey}}
}

// Key returns ApiKey, or the default.
func (v *TxnShareAcknowledgeRequest) Key() int16 { return v.keyOr(TxnShareAcknowledgeKey) }

// AppendTo appends the body.
func (v *TxnShareAcknowledgeRequest) AppendTo(dst []byte) []byte {
	dst = kbin.AppendCompactString(dst, v.TransactionalID)
	dst = kbin.AppendInt64(dst, v.ProducerID)
	dst = kbin.AppendInt16(dst, v.ProducerEpoch)
	dst = kbin.AppendCompactString(dst, v.GroupID)
	dst = kbin.AppendCompactString(dst, v.MemberID)
	dst = kbin.AppendInt32(dst, v.MemberEpoch)
	dst = appendArray(dst, v.Topics, appendShareTopic)
	return appendTags(dst, &v.UnknownTags)
}

// ReadFrom parses the body.
func (v *TxnShareAcknowledgeRequest) ReadFrom(src []byte) error {
	b := kbin.Reader{Src: src}
	v.TransactionalID = b.CompactString()
	v.ProducerID = b.Int64()
	v.ProducerEpoch = b.Int16()
	v.GroupID = b.CompactString()
	v.MemberID = b.CompactString()
	v.MemberEpoch = b.Int32()
	v.Topics = readArray(&b, minTopic, readShareTopic)
	return finish(&b, &v.UnknownTags)
}

// ResponseKind returns an empty [*TxnShareAcknowledgeResponse] of the same
// key.
func (v *TxnShareAcknowledgeRequest) ResponseKind() kmsg.Response {
	return &TxnShareAcknowledgeResponse{response: response{message: message{ApiKey: v.Key()}}}
}

// TxnShareAcknowledgeResponse is the response to a [TxnShareAcknowledgeRequest]. Nothing is
// staged unless every error code is 0: if one partition fails, the others report
// OPERATION_NOT_ATTEMPTED. The top-level ErrorCode covers the request as a whole: the
// transaction, the member, or the broker's own registration with the transaction
// coordinator.
type TxnShareAcknowledgeResponse struct {
	response

	// Topics holds the result for each partition, in the layout of ShareAcknowledge.
	Topics []kmsg.ShareAcknowledgeResponseTopic

	// NodeEndpoints are the nodes that Topics names as current leaders.
	NodeEndpoints []kmsg.ShareAcknowledgeResponseNodeEndpoint
}

// Key returns the key of the request.
func (v *TxnShareAcknowledgeResponse) Key() int16 { return v.keyOr(TxnShareAcknowledgeKey) }

// AppendTo appends the body.
func (v *TxnShareAcknowledgeResponse) AppendTo(dst []byte) []byte {
	dst = appendArray(v.appendHead(dst), v.Topics, appendShareTopicResponse)
	dst = appendArray(dst, v.NodeEndpoints, appendNodeEndpoint)
	return appendTags(dst, &v.UnknownTags)
}

// ReadFrom parses the body.
func (v *TxnShareAcknowledgeResponse) ReadFrom(src []byte) error {
	b := kbin.Reader{Src: src}
	v.readHead(&b)
	v.Topics = readArray(&b, minTopic, readShareTopicResponse)
	v.NodeEndpoints = readArray(&b, minEndpoint, readNodeEndpoint)
	return finish(&b, &v.UnknownTags)
}

// RequestKind returns an empty [*TxnShareAcknowledgeRequest] of the same
// key.
func (v *TxnShareAcknowledgeResponse) RequestKind() kmsg.Request {
	return &TxnShareAcknowledgeRequest{message: message{ApiKey: v.Key()}}
}
