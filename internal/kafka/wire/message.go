package wire

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// message holds the fields common to draft requests and responses. They have a single
// version, 0, which is flexible.
type message struct {
	// Version is the version of this message used with a broker.
	Version int16

	// ApiKey is the request's API key. Constructors set the default from drafts.go. Zero
	// also means the default, since key 0 belongs to Produce.
	ApiKey int16

	// UnknownTags holds unrecognized tagged fields.
	UnknownTags kmsg.Tags
}

func (*message) MaxVersion() int16          { return 0 }
func (m *message) SetVersion(version int16) { m.Version = version }
func (m *message) GetVersion() int16        { return m.Version }
func (*message) IsFlexible() bool           { return true }

func (m *message) keyOr(otherwise int16) int16 {
	if m.ApiKey == 0 {
		return otherwise
	}
	return m.ApiKey
}

// response holds the leading fields of every draft response. The TxnHeartbeat and
// AddShareAcksToTxn responses have no others.
type response struct {
	message

	// ThrottleMillis is how long the broker throttles this connection after sending the
	// response.
	ThrottleMillis int32

	// ErrorCode is 0 if the request was applied.
	ErrorCode int16

	// ErrorMessage is an optional description of ErrorCode.
	ErrorMessage *string
}

func (r *response) Throttle() (millis int32, afterResponse bool) { return r.ThrottleMillis, true }
func (r *response) SetThrottle(millis int32)                     { r.ThrottleMillis = millis }

func (r *response) appendHead(dst []byte) []byte {
	dst = kbin.AppendInt32(dst, r.ThrottleMillis)
	dst = kbin.AppendInt16(dst, r.ErrorCode)
	return kbin.AppendCompactNullableString(dst, r.ErrorMessage)
}

func (r *response) readHead(b *kbin.Reader) {
	r.ThrottleMillis = b.Int32()
	r.ErrorCode = b.Int16()
	r.ErrorMessage = b.CompactNullableString()
}

func (r *response) AppendTo(dst []byte) []byte { return appendTags(r.appendHead(dst), &r.UnknownTags) }

func (r *response) ReadFrom(src []byte) error {
	b := kbin.Reader{Src: src}
	r.readHead(&b)
	return finish(&b, &r.UnknownTags)
}
