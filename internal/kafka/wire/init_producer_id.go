package wire

import (
	"context"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// InitProducerIDRequest extends kmsg's InitProducerId request with the fields of versions 6
// and 7. Create one with [NewInitProducerIDRequest].
//
// It uses the lowest version that carries all fields that are set (see
// MaxVersion), and is never sent in a version that would drop one (see AppendTo).
type InitProducerIDRequest struct {
	kmsg.InitProducerIDRequest

	// Enable2Pc makes the producer's transactions two-phase: the
	// coordinator never times them out.
	Enable2Pc bool // v6+

	// KeepPreparedTxn keeps the transaction that is ongoing instead of
	// aborting it.
	KeepPreparedTxn bool // v6+

	// TransactionSessionTimeoutMillis is the time without a heartbeat after
	// which the coordinator expires the producer's session.
	//
	// This field has a default of -1: none.
	TransactionSessionTimeoutMillis int32 // v7+
}

// NewInitProducerIDRequest returns a request with the defaults: no current
// producer ID and epoch, no session timeout.
func NewInitProducerIDRequest() *InitProducerIDRequest {
	v := new(InitProducerIDRequest)
	v.Default()
	return v
}

// Default sets the fields whose default is not their zero value.
func (v *InitProducerIDRequest) Default() {
	v.InitProducerIDRequest.Default()
	v.TransactionSessionTimeoutMillis = -1
}

// NeededVersion returns the lowest version that carries the fields that are set, or 0 if
// only kmsg's fields are set.
func (v *InitProducerIDRequest) NeededVersion() int16 {
	switch {
	case v.TransactionSessionTimeoutMillis >= 0:
		return SessionTimeoutVersion
	case v.Enable2Pc || v.KeepPreparedTxn:
		return TwoPhaseCommitVersion
	}
	return 0
}

// MaxVersion is the version needed, or the last one before the new fields. It does not follow kmsg:
// once that has a v7, kgo would choose it for a request that needs only v6, and a broker would read
// our draft's layout as Kafka's.
func (v *InitProducerIDRequest) MaxVersion() int16 {
	return max(TwoPhaseCommitVersion-1, v.NeededVersion())
}

// Unreadable reports whether the version is too low to carry the fields that are
// set, so that AppendTo appends no body. If it is true after the request has
// returned, nothing was applied: a kgo client sets the version right before it
// encodes, and encodes again only if it has written no byte of the first encoding.
//
// A caller of [Send] need not check it, because Send sends nothing in that case and returns a [*VersionError].
func (v *InitProducerIDRequest) Unreadable() bool {
	needed := v.NeededVersion()
	return needed > 0 && v.Version < needed
}

// AppendTo appends the body, or nothing if the request is Unreadable.
//
// Dropping the new flags would change the request's meaning: it would abort the transaction
// that KeepPreparedTxn keeps, and register a producer whose prepared transactions time out.
// A broker cannot parse an empty body, since every version begins with the transactional
// ID. Even if it read the missing bytes as zeros, it would see a null ID, which affects no
// transaction.
func (v *InitProducerIDRequest) AppendTo(dst []byte) []byte {
	if v.Unreadable() {
		return dst
	}
	if v.Version < TwoPhaseCommitVersion {
		return v.InitProducerIDRequest.AppendTo(dst)
	}
	dst = kbin.AppendCompactNullableString(dst, v.TransactionalID)
	dst = kbin.AppendInt32(dst, v.TransactionTimeoutMillis)
	dst = kbin.AppendInt64(dst, v.ProducerID)
	dst = kbin.AppendInt16(dst, v.ProducerEpoch)
	dst = kbin.AppendBool(dst, v.Enable2Pc)
	dst = kbin.AppendBool(dst, v.KeepPreparedTxn)
	if v.Version >= SessionTimeoutVersion {
		dst = kbin.AppendInt32(dst, v.TransactionSessionTimeoutMillis)
	}
	return appendTags(dst, &v.UnknownTags)
}

// ReadFrom parses the body. Fields that the version does not have get their defaults.
func (v *InitProducerIDRequest) ReadFrom(src []byte) error {
	*v = InitProducerIDRequest{InitProducerIDRequest: kmsg.InitProducerIDRequest{Version: v.Version}}
	v.Default()
	if v.Version < TwoPhaseCommitVersion {
		return v.InitProducerIDRequest.ReadFrom(src)
	}
	b := kbin.Reader{Src: src}
	v.TransactionalID = b.CompactNullableString()
	v.TransactionTimeoutMillis = b.Int32()
	v.ProducerID = b.Int64()
	v.ProducerEpoch = b.Int16()
	v.Enable2Pc = b.Bool()
	v.KeepPreparedTxn = b.Bool()
	if v.Version >= SessionTimeoutVersion {
		v.TransactionSessionTimeoutMillis = b.Int32()
	}
	return finish(&b, &v.UnknownTags)
}

// UnsafeReadFrom is ReadFrom. Without it, the embedded method would read kmsg's layout.
func (v *InitProducerIDRequest) UnsafeReadFrom(src []byte) error { return v.ReadFrom(src) }

// ResponseKind returns an empty [*InitProducerIDResponse] of the same version.
func (v *InitProducerIDRequest) ResponseKind() kmsg.Response {
	r := NewInitProducerIDResponse()
	r.Version = v.Version
	return r
}

// RequestWith sends v to r. Without it, the embedded method would send kmsg's request.
func (v *InitProducerIDRequest) RequestWith(ctx context.Context, r kmsg.Requestor) (*InitProducerIDResponse, error) {
	kresp, err := r.Request(ctx, v)
	resp, _ := kresp.(*InitProducerIDResponse)
	return resp, err
}

// InitProducerIDResponse extends kmsg's InitProducerId response with the fields of versions
// 6 and 7. Create one with [NewInitProducerIDResponse].
type InitProducerIDResponse struct {
	kmsg.InitProducerIDResponse

	// OngoingTxnProducerID and OngoingTxnProducerEpoch are the identity of
	// the transaction preserved by KeepPreparedTxn.
	//
	// These fields have a default of -1: none was ongoing.
	OngoingTxnProducerID    int64 // v6+
	OngoingTxnProducerEpoch int16 // v6+
}

// NewInitProducerIDResponse returns a response with the defaults.
func NewInitProducerIDResponse() *InitProducerIDResponse {
	v := new(InitProducerIDResponse)
	v.Default()
	return v
}

// Default sets the fields whose default is not their zero value.
func (v *InitProducerIDResponse) Default() {
	v.InitProducerIDResponse.Default()
	v.OngoingTxnProducerID = -1
	v.OngoingTxnProducerEpoch = -1
}

// MaxVersion is [MaxInitProducerIDVersion].
func (*InitProducerIDResponse) MaxVersion() int16 { return MaxInitProducerIDVersion }

// AppendTo appends the body.
func (v *InitProducerIDResponse) AppendTo(dst []byte) []byte {
	if v.Version < TwoPhaseCommitVersion {
		return v.InitProducerIDResponse.AppendTo(dst)
	}
	dst = kbin.AppendInt32(dst, v.ThrottleMillis)
	dst = kbin.AppendInt16(dst, v.ErrorCode)
	dst = kbin.AppendInt64(dst, v.ProducerID)
	dst = kbin.AppendInt16(dst, v.ProducerEpoch)
	dst = kbin.AppendInt64(dst, v.OngoingTxnProducerID)
	dst = kbin.AppendInt16(dst, v.OngoingTxnProducerEpoch)
	return appendTags(dst, &v.UnknownTags)
}

// ReadFrom parses the body. Fields that the version does not have get their defaults.
func (v *InitProducerIDResponse) ReadFrom(src []byte) error {
	*v = InitProducerIDResponse{InitProducerIDResponse: kmsg.InitProducerIDResponse{Version: v.Version}}
	v.Default()
	if v.Version < TwoPhaseCommitVersion {
		return v.InitProducerIDResponse.ReadFrom(src)
	}
	b := kbin.Reader{Src: src}
	v.ThrottleMillis = b.Int32()
	v.ErrorCode = b.Int16()
	v.ProducerID = b.Int64()
	v.ProducerEpoch = b.Int16()
	v.OngoingTxnProducerID = b.Int64()
	v.OngoingTxnProducerEpoch = b.Int16()
	return finish(&b, &v.UnknownTags)
}

// UnsafeReadFrom is ReadFrom. Without it, the embedded method would read kmsg's layout.
func (v *InitProducerIDResponse) UnsafeReadFrom(src []byte) error { return v.ReadFrom(src) }

// RequestKind returns an empty [*InitProducerIDRequest] of the same version.
func (v *InitProducerIDResponse) RequestKind() kmsg.Request {
	r := NewInitProducerIDRequest()
	r.Version = v.Version
	return r
}
