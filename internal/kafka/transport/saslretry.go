package transport

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// saslPatience is how long a client retries credentials that have worked before.
	saslPatience = 5 * time.Second
	// saslQuiet is the time without a rejection after which it has that patience again. It must exceed
	// kgo's longest default backoff, or a group's client would retry revoked credentials forever.
	saslQuiet = 7 * time.Second
)

// logins tells rejected credentials from a broker that limits the rate of connections by failing SASL, as
// Amazon MSK has done. A client opens several connections to a broker at its start, and its first
// transaction would fail because one of them was rejected.
type logins struct {
	worked atomic.Bool // the credentials have been accepted at least once

	mu          sync.Mutex // guards what follows
	first, last time.Time  // times of the first and last rejection in the current series
}

// NoteWrite records that a request was written with the client's credentials, perhaps by a group's kgo
// client. Only those of the handshake precede the authentication.
func (c *Client) NoteWrite(key kmsg.Key) {
	l := &c.logins
	isHandshake := key == kmsg.ApiVersions || key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate
	if !isHandshake && !l.worked.Load() {
		l.worked.Store(true)
	}
}

// RetryLogin returns err, unless it is a failed authentication that should be retried. It then returns an
// error that wraps no Kafka error code.
func (c *Client) RetryLogin(err error) error {
	l := &c.logins
	if !errors.Is(err, kerr.SaslAuthenticationFailed) || !l.worked.Load() {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.last.IsZero() || time.Since(l.last) > saslQuiet {
		l.first = time.Now()
	}
	l.last = time.Now()
	if time.Since(l.first) >= saslPatience {
		return err
	}
	return loginError(err.Error())
}

type loginError string

func (e loginError) Error() string {
	return "a new connection was rejected, although the credentials have worked before: " + string(e)
}
