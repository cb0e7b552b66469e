package wire_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// FuzzReadFrom reads whatever comes as each message of this package. What can be read must
// be written as something that reads the same.
func FuzzReadFrom(f *testing.F) {
	requests := []func() kmsg.Request{
		func() kmsg.Request { return wire.NewInitProducerIDRequest() },
		func() kmsg.Request { return wire.NewTxnHeartbeatRequest() },
		func() kmsg.Request { return wire.NewAddShareAcksToTxnRequest() },
		func() kmsg.Request { return wire.NewTxnShareAcknowledgeRequest() },
	}
	for _, newRequest := range requests {
		for version := range int16(wire.MaxInitProducerIDVersion + 1) {
			req := newRequest()
			req.SetVersion(version)
			f.Add(version, req.AppendTo(nil))
			f.Add(version, req.ResponseKind().AppendTo(nil))
		}
	}
	f.Add(int16(0), []byte{})
	f.Add(int16(0), []byte{0x03, 't', 'x', 0xff, 0xff, 0xff, 0xff, 0x0f})
	f.Fuzz(func(t *testing.T, version int16, src []byte) {
		for _, newRequest := range requests {
			for _, fresh := range []func() message{
				func() message { return newRequest() },
				func() message { return newRequest().ResponseKind() },
			} {
				first, again := fresh(), fresh()
				first.SetVersion(version)
				again.SetVersion(version)
				if first.ReadFrom(src) == nil {
					require.NoError(t, again.ReadFrom(first.AppendTo(nil)))
					require.Equal(t, first, again)
				}
			}
		}
	})
}
