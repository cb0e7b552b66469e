package wire_test

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// message is a request or a response.
type message interface {
	SetVersion(int16)
	AppendTo([]byte) []byte
	ReadFrom([]byte) error
}

func concat(parts ...[]byte) (all []byte) {
	for _, part := range parts {
		all = append(all, part...)
	}
	return all
}

// requireExactLength checks that msg cannot be read from fewer bytes than it has, or more.
func requireExactLength(t *testing.T, msg message) {
	t.Helper()
	b := msg.AppendTo(nil)
	for n := range b {
		require.ErrorIs(t, msg.ReadFrom(b[:n]), kbin.ErrNotEnoughData, "%T cut to %d bytes", msg, n)
	}
	require.ErrorIs(t, msg.ReadFrom(append(b, 0)), wire.ErrLeftOver, "%T and a byte", msg)
}

func drawString(t *rapid.T, label string) string {
	return rapid.OneOf(rapid.String(), rapid.StringN(100, 300, 3000)).Draw(t, label)
}

func drawNullable(t *rapid.T, label string) *string {
	if rapid.Bool().Draw(t, label+" null") {
		return nil
	}
	s := drawString(t, label)
	return &s
}

func drawTags(t *rapid.T) (tags kmsg.Tags) {
	for key, val := range rapid.MapOfN(rapid.Uint32(), rapid.SliceOfN(rapid.Byte(), 0, 200), 0, 3).Draw(t, "tags") {
		tags.Set(key, val)
	}
	return tags
}

// fill draws a value for v, a message of a draft or a part of one.
func fill(t *rapid.T, label string, v reflect.Value) {
	switch {
	case v.Type() == reflect.TypeFor[kmsg.Tags]():
		v.Set(reflect.ValueOf(drawTags(t)))
	case v.Type() == reflect.TypeFor[*string]():
		v.Set(reflect.ValueOf(drawNullable(t, label)))
	case v.Kind() == reflect.String:
		v.SetString(drawString(t, label))
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			if name := v.Type().Field(i).Name; name != "Version" {
				fill(t, name, v.Field(i))
			}
		}
	case v.Kind() == reflect.Slice:
		for range rapid.IntRange(0, 3).Draw(t, label) {
			elem := reflect.New(v.Type().Elem()).Elem()
			fill(t, label, elem)
			v.Set(reflect.Append(v, elem))
		}
	case v.Kind() == reflect.Array: // a topic's ID
		reflect.Copy(v, reflect.ValueOf(rapid.SliceOfN(rapid.Byte(), v.Len(), v.Len()).Draw(t, label)))
	default:
		v.SetInt(rapid.Int64().Draw(t, label)) // which drops what is too much for the field
	}
}

// drawInitRequest draws what the version can carry.
func drawInitRequest(t *rapid.T, version int16) *wire.InitProducerIDRequest {
	v := wire.NewInitProducerIDRequest()
	v.Version = version
	v.TransactionalID = drawNullable(t, "id")
	v.TransactionTimeoutMillis = rapid.Int32().Draw(t, "timeout")
	if version >= 2 {
		v.UnknownTags = drawTags(t)
	}
	if version >= 3 {
		v.ProducerID = rapid.Int64().Draw(t, "pid")
		v.ProducerEpoch = rapid.Int16().Draw(t, "epoch")
	}
	if version >= wire.TwoPhaseCommitVersion {
		v.Enable2Pc = rapid.Bool().Draw(t, "2pc")
		v.KeepPreparedTxn = rapid.Bool().Draw(t, "keep")
	}
	if version >= wire.SessionTimeoutVersion {
		v.TransactionSessionTimeoutMillis = rapid.Int32().Draw(t, "session timeout")
	}
	return v
}

func drawInitResponse(t *rapid.T, version int16) *wire.InitProducerIDResponse {
	v := wire.NewInitProducerIDResponse()
	v.Version = version
	v.ThrottleMillis = rapid.Int32().Draw(t, "throttle")
	v.ErrorCode = rapid.Int16().Draw(t, "code")
	v.ProducerID = rapid.Int64().Draw(t, "pid")
	v.ProducerEpoch = rapid.Int16().Draw(t, "epoch")
	if version >= 2 {
		v.UnknownTags = drawTags(t)
	}
	if version >= wire.TwoPhaseCommitVersion {
		v.OngoingTxnProducerID = rapid.Int64().Draw(t, "ongoing pid")
		v.OngoingTxnProducerEpoch = rapid.Int16().Draw(t, "ongoing epoch")
	}
	return v
}
