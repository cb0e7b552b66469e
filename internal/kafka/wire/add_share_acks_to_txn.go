package wire

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// AddShareAcksToTxnRequest (KIP-1310) notifies the transaction coordinator that share group
// acknowledgements will be staged in the transaction. Create one with
// [NewAddShareAcksToTxnRequest].
type AddShareAcksToTxnRequest struct {
	message

	// TransactionalID identifies the transaction that receives the acknowledgements.
	TransactionalID string

	// ProducerID and ProducerEpoch are the identity of that transaction.
	ProducerID    int64
	ProducerEpoch int16

	// GroupID is the share group.
	GroupID string

	// Topics are the partitions whose records will be acknowledged.
	Topics []AddShareAcksToTxnRequestTopic
}

// AddShareAcksToTxnRequestTopic is a topic of an [AddShareAcksToTxnRequest].
type AddShareAcksToTxnRequestTopic struct {
	// TopicID is the topic.
	TopicID [16]byte

	// Partitions are its partitions.
	Partitions []int32

	// UnknownTags holds unrecognized tagged fields.
	UnknownTags kmsg.Tags
}

// NewAddShareAcksToTxnRequest returns a request with the default key.
func NewAddShareAcksToTxnRequest() *AddShareAcksToTxnRequest {
	return &AddShareAcksToTxnRequest{message: message{ApiKey: AddShareAcksToTxnKey}}
}

// Key returns ApiKey, or the default.
func (v *AddShareAcksToTxnRequest) Key() int16 { return v.keyOr(AddShareAcksToTxnKey) }

// AppendTo appends the body.
func (v *AddShareAcksToTxnRequest) AppendTo(dst []byte) []byte {
	dst = kbin.AppendCompactString(dst, v.TransactionalID)
	dst = kbin.AppendInt64(dst, v.ProducerID)
	dst = kbin.AppendInt16(dst, v.ProducerEpoch)
	dst = kbin.AppendCompactString(dst, v.GroupID)
	dst = appendArray(dst, v.Topics, appendAddShareAcksTopic)
	return appendTags(dst, &v.UnknownTags)
}

// ReadFrom parses the body.
func (v *AddShareAcksToTxnRequest) ReadFrom(src []byte) error {
	b := kbin.Reader{Src: src}
	v.TransactionalID = b.CompactString()
	v.ProducerID = b.Int64()
	v.ProducerEpoch = b.Int16()
	v.GroupID = b.CompactString()
	v.Topics = readArray(&b, minTopic, readAddShareAcksTopic)
	return finish(&b, &v.UnknownTags)
}

func appendAddShareAcksTopic(dst []byte, v *AddShareAcksToTxnRequestTopic) []byte {
	dst = kbin.AppendUuid(dst, v.TopicID)
	dst = appendArray(dst, v.Partitions, appendInt32)
	return appendTags(dst, &v.UnknownTags)
}

func readAddShareAcksTopic(b *kbin.Reader, v *AddShareAcksToTxnRequestTopic) {
	v.TopicID = b.Uuid()
	v.Partitions = readArray(b, minInt32, readInt32)
	v.UnknownTags = kmsg.ReadTags(b)
}

// ResponseKind returns an empty [*AddShareAcksToTxnResponse] of the same key.
func (v *AddShareAcksToTxnRequest) ResponseKind() kmsg.Response {
	return &AddShareAcksToTxnResponse{response{message: message{ApiKey: v.Key()}}}
}

// AddShareAcksToTxnResponse is the response to an [AddShareAcksToTxnRequest].
type AddShareAcksToTxnResponse struct{ response }

// Key returns the key of the request.
func (v *AddShareAcksToTxnResponse) Key() int16 { return v.keyOr(AddShareAcksToTxnKey) }

// RequestKind returns an empty [*AddShareAcksToTxnRequest] of the same key.
func (v *AddShareAcksToTxnResponse) RequestKind() kmsg.Request {
	return &AddShareAcksToTxnRequest{message: message{ApiKey: v.Key()}}
}
