package kgocompat

import (
	"context"
	"net"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// DialFunc is the type of kgo.Dialer's value.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// ReadDialer returns a client's dialer, which includes the client's TLS and dial timeout.
//
// Other clients get their TLS only through this dialer. If kgo added TLS after the dial instead, they would send
// their credentials in plain text. For a client with TLS, the read therefore fails unless kgo.DialTLS selects
// another dialer.
func ReadDialer(r *Reader) DialFunc {
	dial := Read[DialFunc](r, kgo.Dialer)
	hasTLS := Read[bool](r, kgo.DialTLS)
	if r.err == nil && hasTLS {
		r.err = checkTLSDialer()
	}
	return dial
}

var checkTLSDialer = sync.OnceValue(func() error {
	plain, err := Peek[DialFunc](nil, kgo.Dialer)
	if err != nil {
		return err
	}
	secure, err := Peek[DialFunc]([]kgo.Opt{kgo.DialTLS()}, kgo.Dialer)
	if err != nil {
		return err
	}
	if SameCode(plain, secure) {
		return unsupportedf("the value of kgo.Dialer may not include TLS")
	}
	return nil
})
