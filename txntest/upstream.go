package txntest

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// upstream is a connection to a kfake broker. One goroutine at a time may use it; any may
// call close.
type upstream struct {
	conn net.Conn
	in   *bufio.Reader
	corr int32
	out  []byte

	longPolls context.Context // once it is done, a long poll closes the connection instead of waiting
}

func newUpstream(longPolls context.Context, conn net.Conn) *upstream {
	return &upstream{conn: conn, in: bufio.NewReader(conn), longPolls: longPolls}
}

func (u *upstream) close() { _ = u.conn.Close() }

// send writes a request frame that gets no response.
func (u *upstream) send(frame []byte) error {
	_, err := u.conn.Write(frame)
	return err
}

// isLongPoll reports whether kfake may delay a response until records arrive or other
// group members act. A client that has disconnected must not seem to be waiting: its group
// would keep it as a member, and Cluster.Close would block. ShareFetch waits in the proxy.
func isLongPoll(key kmsg.Key) bool {
	return key == kmsg.Fetch || key == kmsg.JoinGroup || key == kmsg.SyncGroup
}

// roundTrip writes a request frame and returns the response frame.
func (u *upstream) roundTrip(frame []byte) ([]byte, error) {
	if err := u.send(frame); err != nil {
		return nil, err
	}
	if key := kmsg.Key(binary.BigEndian.Uint16(frame[4:])); isLongPoll(key) {
		stop := context.AfterFunc(u.longPolls, u.close)
		defer stop()
	}
	resp, err := readFrame(u.in, maxResponse)
	if err != nil {
		return nil, err
	}
	if corr := binary.BigEndian.Uint32(resp[4:]); corr != binary.BigEndian.Uint32(frame[8:]) {
		return nil, fmt.Errorf("%w: correlation ID mismatch in kfake's response", errFrame)
	}
	return resp, nil
}

// call sends a request built by the proxy, at the version already set.
func (u *upstream) call(req kmsg.Request) (kmsg.Response, error) {
	u.corr++
	u.out = kmsg.NewRequestFormatter(kmsg.FormatterClientID("txntest")).AppendRequest(u.out[:0], req, u.corr)
	resp, err := u.roundTrip(u.out)
	if err != nil {
		return nil, err
	}
	return decodeResponse(req, resp)
}

// plainLogin authenticates with SASL/PLAIN. token is the client's message.
func (u *upstream) plainLogin(token []byte) error {
	shake := kmsg.NewPtrSASLHandshakeRequest()
	shake.Version, shake.Mechanism = 1, "PLAIN"
	resp, err := u.call(shake)
	if err != nil {
		return err
	}
	if code := resp.(*kmsg.SASLHandshakeResponse).ErrorCode; code != 0 {
		return fmt.Errorf("txntest: SASL handshake: %w", kerr.ErrorForCode(code))
	}
	auth := kmsg.NewPtrSASLAuthenticateRequest()
	auth.SASLAuthBytes = token
	resp, err = u.call(auth)
	if err != nil {
		return err
	}
	if code := resp.(*kmsg.SASLAuthenticateResponse).ErrorCode; code != 0 {
		return fmt.Errorf("txntest: SASL: %w", kerr.ErrorForCode(code))
	}
	return nil
}

// plainToken returns the SASL/PLAIN message for the credentials.
func plainToken(c credentials) []byte {
	return []byte("\x00" + c.user + "\x00" + c.pass)
}

// mechanism returns kgo's mechanism for the credentials.
func mechanism(c credentials) (sasl.Mechanism, error) {
	if c.user == "" || c.pass == "" {
		return nil, errors.New("user and password are required")
	}
	switch c.method {
	case "PLAIN":
		return plain.Auth{User: c.user, Pass: c.pass}.AsMechanism(), nil
	case "SCRAM-SHA-256":
		return scram.Auth{User: c.user, Pass: c.pass}.AsSha256Mechanism(), nil
	case "SCRAM-SHA-512":
		return scram.Auth{User: c.user, Pass: c.pass}.AsSha512Mechanism(), nil
	}
	return nil, fmt.Errorf("unknown SASL method %q", c.method)
}

// adminConn is the proxy's superuser connection to a kfake broker, opened on
// first use. Faults do not affect its requests, and Requests does not count
// them.
type adminConn struct {
	node  *node
	admin credentials
	busy  chan struct{} // holds a token while the connection is in use

	up   *upstream // guarded by busy
	live atomic.Pointer[upstream]
	dead atomic.Bool
}

func newAdminConn(n *node, admin credentials) *adminConn {
	return &adminConn{node: n, admin: admin, busy: make(chan struct{}, 1)}
}

// call sends a request. An error means that the cluster is closing.
func (i *adminConn) call(req kmsg.Request) (kmsg.Response, error) {
	i.busy <- struct{}{}
	defer func() { <-i.busy }()
	if i.up == nil {
		up, err := i.connect()
		if err != nil {
			return nil, err
		}
		i.up = up
	}
	resp, err := i.up.call(req)
	if err != nil {
		i.up.close()
		i.up = nil
	}
	return resp, err
}

// callKfake sends, as the superuser, a request that any kfake broker can serve.
func (c *Cluster) callKfake(req kmsg.Request) (kmsg.Response, error) {
	return c.nodes[0].admin.call(req)
}

func (i *adminConn) connect() (*upstream, error) {
	conn, err := i.node.kfake.dial(i.node.kfake.addr)
	if err != nil {
		return nil, err
	}
	up := newUpstream(context.Background(), conn)
	i.live.Store(up)
	if i.dead.Load() {
		up.close()
		return nil, net.ErrClosed
	}
	if err := up.plainLogin(plainToken(i.admin)); err != nil {
		up.close()
		return nil, err
	}
	return up, nil
}

// close closes the connection permanently. An in-flight request fails.
func (i *adminConn) close() {
	i.dead.Store(true)
	if up := i.live.Load(); up != nil {
		up.close()
	}
}
