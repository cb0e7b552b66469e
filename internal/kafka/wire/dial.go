package wire

import (
	"context"
	"math"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// DialGuard decides whether kgo may open a connection for a request.
type DialGuard interface {
	// CheckDial returns nil, or the error with which the dial fails. If written is true, kgo is
	// about to repeat a write of which no byte was sent.
	CheckDial(addr string, written bool) error
}

// Dialer is the argument of kgo.Dialer.
type Dialer = func(ctx context.Context, network, addr string) (net.Conn, error)

// GuardedDialer returns a dialer that honors [Tracked.GuardDial]. It relies on kgo to derive the
// context of a dial from that of the request (TestADialGuardDecidesOnEachDial).
func GuardedDialer(dial Dialer) Dialer {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		if t, ok := ctx.Value(trackedKey{}).(*tracked); ok && t.guard != nil {
			if err := t.guard.CheckDial(addr, t.Written()); err != nil {
				return nil, err
			}
		}
		return dial(ctx, network, addr)
	}
}

type trackedKey struct{}

func (c *sendContext) Value(key any) any {
	if key == (trackedKey{}) {
		return c.request
	}
	return c.Context.Value(key)
}

// Connect opens the connection on which kgo would send t, unless it is open, and does not send t.
// If it returns nil, the broker has responded to that connection's ApiVersions and SASL requests.
//
// kgo connects only in order to send, and chooses the request's version afterward. Connect rejects
// every version (TestConnectSendsOnlyTheHandshake).
func Connect(ctx context.Context, to kmsg.Requestor, t Tracked) error {
	if _, err := Send(ctx, to, t.RequireVersion(math.MaxInt16)); !t.TooOld() {
		return err
	}
	return nil
}
