package transport_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func TestDoSendsNothingBelowTheVersionNeeded(t *testing.T) {
	e := start(t)
	for name, call := range map[string]transport.Call{
		"by the call": func() transport.Call {
			c := initCall("id")
			c.MinVersion = 6
			return c
		}(),
		"by the request": {
			Target: transport.TxnCoordinator("id"),
			New: func() kmsg.Request {
				req := wire.NewInitProducerIDRequest()
				req.TransactionalID = kmsg.StringPtr("id")
				req.KeepPreparedTxn = true
				return req
			},
		},
		"by the cap": func() transport.Call {
			c := initCall("id")
			c.MinVersion, c.MaxVersion = 5, 4
			return c
		}(),
	} {
		t.Run(name, func(t *testing.T) {
			r := e.c.Lane().Do(within(t), call)
			require.ErrorIs(t, r.Err, kerr.UnsupportedVersion)
			require.Equal(t, transport.ClassUnsupported, r.Class)
			require.False(t, r.Sent)
			require.False(t, r.NoResponse)
			require.Zero(t, e.nw.Requests(initProducerID))
		})
	}
}

func TestDoSendsNothingThatTheBrokerDoesNotKnow(t *testing.T) {
	e := start(t)
	r := e.c.Lane().Do(within(t), transport.Call{
		Target: transport.TxnCoordinator("id"),
		New:    func() kmsg.Request { return wire.NewTxnHeartbeatRequest() },
	})
	require.ErrorIs(t, r.Err, kerr.UnsupportedVersion)
	require.Equal(t, transport.ClassUnsupported, r.Class)
	require.False(t, r.Sent)
	require.Zero(t, e.nw.Requests(wire.TxnHeartbeatKey))
}

// versions returns the newest versions with another one for one request, or without it if the
// version is -1.
func versions(key, version int16) *kversion.Versions {
	v := kversion.Stable()
	v.SetMaxKeyVersion(key, version)
	return v
}

// atLeast returns a kgo.MinVersions for one request.
func atLeast(key, version int16) kgo.Opt {
	v := new(kversion.Versions)
	v.SetMaxKeyVersion(key, version)
	return kgo.MinVersions(v)
}

// Without this, the request would be retried until its context is done.
func TestDoEndsIfTheUsersVersionsRuleItOut(t *testing.T) {
	for name, tc := range map[string]struct {
		opts    []any
		highest int16 // of the call
		text    string
	}{
		"MinVersions above the caps":    {[]any{atLeast(initProducerID, 4), kgo.MaxVersions(versions(initProducerID, 3))}, 0, "MinVersions"},
		"MinVersions above the call's":  {[]any{atLeast(initProducerID, 3)}, 2, "MinVersions"},
		"caps that do not have the key": {[]any{kgo.MaxVersions(versions(initProducerID, -1))}, 0, "MaxVersions"},
	} {
		t.Run(name, func(t *testing.T) {
			call := initCall("id")
			call.MaxVersion = tc.highest
			r := start(t, tc.opts...).c.Lane().Do(within(t), call)
			require.Equal(t, transport.ClassUnsupported, r.Class, "%v", r.Err)
			require.ErrorContains(t, r.Err, tc.text)
			require.False(t, r.Sent)
		})
	}
}

func TestProduceEndsIfTheUsersVersionsRuleItOut(t *testing.T) {
	for name, opt := range map[string]kgo.Opt{"MinVersions": atLeast(produce, 12), "caps": kgo.MaxVersions(versions(produce, -1))} {
		t.Run(name, func(t *testing.T) {
			e := start(t, opt)
			got := make(chan error, 1)
			e.c.ProduceLane().Produce(0, preTV2Produce{kmsg.NewPtrProduceRequest()}, nil, func(_ kmsg.Response, maybeSent bool, err error) {
				require.False(t, maybeSent)
				got <- err
			})
			require.ErrorIs(t, <-got, kerr.UnsupportedVersion)
		})
	}
}

// preTV2Produce is a Produce from before TV2.
type preTV2Produce struct{ *kmsg.ProduceRequest }

func (preTV2Produce) MaxVersion() int16 { return 11 }

func TestDoEndsIfTheCertificateIsRejected(t *testing.T) {
	e := start(t, kgo.Dialer(func(context.Context, string, string) (net.Conn, error) { return nil, untrustedError() }))
	r := e.c.Lane().Do(within(t), initCall("id"))
	require.Equal(t, transport.ClassDenied, r.Class, "%v", r.Err)
	require.False(t, r.Sent)
	require.LessOrEqual(t, r.Attempts, 1)
}

func untrustedError() error {
	return &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}}
}

func password(pass string) sasl.Mechanism {
	return plain.Auth{User: "user", Pass: pass}.AsMechanism()
}

func TestDoWithCredentials(t *testing.T) {
	broker := []any{kfake.EnableSASL(), kfake.Superuser("PLAIN", "user", "right")}
	t.Run("that are right", func(t *testing.T) {
		e := start(t, append(broker, kgo.SASL(password("right")))...)
		require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
	})
	t.Run("that are wrong", func(t *testing.T) {
		e := start(t, append(broker, kgo.SASL(password("wrong")))...)
		rejected := e.fault(int16(kmsg.SASLAuthenticate), faultnet.Answer, code(kerr.SaslAuthenticationFailed.Code), times(faultnet.Forever))
		r := e.c.Lane().Do(within(t), initCall("id"))
		require.ErrorIs(t, r.Err, kerr.SaslAuthenticationFailed)
		require.Equal(t, transport.ClassDenied, r.Class)
		require.False(t, r.Sent)
		_, err := e.c.TransactionVersion(within(t), "", false)
		require.ErrorIs(t, err, kerr.SaslAuthenticationFailed)
		_, err = e.c.Topic(within(t), "t")
		require.ErrorIs(t, err, kerr.SaslAuthenticationFailed)
		_, err = e.c.Supports(within(t), transport.CapShareGroups)
		require.ErrorIs(t, err, kerr.SaslAuthenticationFailed)
		require.Positive(t, rejected.Hits())
	})
}

// closingMechanism counts the calls of Close.
type closingMechanism struct {
	sasl.Mechanism
	closed *int
}

func (m closingMechanism) Close() { *m.closed++ }

func TestMechanismsAreClosedOnceAndByTheirOwner(t *testing.T) {
	broker := []any{kfake.EnableSASL(), kfake.Superuser("PLAIN", "user", "right")}
	var closed int
	e := start(t, append(broker, kgo.SASL(closingMechanism{password("right"), &closed}))...)
	require.NoError(t, e.c.Lane().Do(within(t), initCall("id")).Err)
	lane, release := e.c.OwnLane()
	require.NoError(t, lane.Do(within(t), initCall("id")).Err)
	release()
	require.Zero(t, closed, "other lanes still use it")

	// A client made from another one's settings does not own the mechanism.
	other := e.client(func(o *transport.Options) { o.Kgo = e.c.Settings() })
	require.NoError(t, other.Lane().Do(within(t), initCall("id")).Err)
	other.Close()
	require.Zero(t, closed)

	e.c.Close()
	require.Equal(t, 1, closed)
}
