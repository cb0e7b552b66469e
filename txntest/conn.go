package txntest

import (
	"bufio"
	"context"
	"net"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// conn serves one client connection, one request at a time, as a broker does.
//
// One goroutine runs the handlers. A second one reads, so that a client
// disconnect is detected while a request is being served.
//
// A disconnect does not interrupt a handler, and the connections to kfake stay
// open until the handler has returned. kfake applies every request that it has
// read, and the handler needs the response to record the effect. Suppose a
// client is killed right after the first Produce of a transaction. kfake appends
// the batch, and a handler that missed the response would start no timeout, so
// the transaction would stay open forever.
//
// A disconnect ends only the waits for other clients or for time to pass; see
// isLongPoll.
type conn struct {
	login

	cluster *Cluster
	node    *node
	process *process // the run of node that accepted the connection

	client net.Conn // to faultnet, which relays it to the client
	remote net.Addr // the client's address

	connected context.Context // done once the client's connection is closed
	cancel    context.CancelFunc

	// Only the handler goroutine uses the remaining fields.
	ups    map[int32]*upstream // by kfake node ID
	onEnds []func()
}

func newConn(n *node, proc *process, client net.Conn, remote net.Addr) *conn {
	c := &conn{cluster: n.c, node: n, process: proc, client: client, remote: remote, ups: make(map[int32]*upstream)}
	c.connected, c.cancel = context.WithCancel(context.Background())
	return c
}

// onEnd registers fn to run on the handler goroutine after the connection
// closes. Only handlers may call onEnd.
func (c *conn) onEnd(fn func()) { c.onEnds = append(c.onEnds, fn) }

// serve handles requests until the connection closes.
func (c *conn) serve() {
	frames := make(chan []byte)
	read := make(chan struct{})
	go func() {
		defer close(read)
		c.read(frames)
	}()
	for frame := range frames {
		if !c.handle(frame) {
			break
		}
	}
	c.disconnect()
	<-read
	for _, up := range c.ups {
		up.close()
	}
	for _, fn := range slices.Backward(c.onEnds) {
		fn()
	}
}

// read sends the client's frames to serve until the connection closes.
func (c *conn) read(frames chan<- []byte) {
	defer close(frames)
	defer c.disconnect()
	in := bufio.NewReader(c.client)
	for {
		frame, err := readFrame(in, maxRequest)
		if err != nil {
			return
		}
		select {
		case frames <- frame:
		case <-c.connected.Done():
			return
		case <-c.cluster.closing: // a closed connection cannot be detected while blocked here
			return
		}
	}
}

// disconnect closes the connection to the client.
func (c *conn) disconnect() {
	c.cancel()
	_ = c.client.Close()
}

// handle serves one request. If it returns false, the connection must be closed.
func (c *conn) handle(frame []byte) bool {
	if !c.node.awake() || c.process.isKilled.Load() {
		return false
	}
	r, err := parse(frame, flexible)
	if err != nil || !c.node.supports(r.key, r.version) {
		return false
	}
	e, ok := handlers[r.key]
	if ok && !e.raw && r.decode() != nil {
		return false
	}
	resp, act := kmsg.Response(nil), pass
	if ok {
		resp, act = e.handle(c, r)
	}
	var out []byte
	switch act {
	case respond:
		out = appendResponse(nil, resp, r.corr)
	case pass:
		if out, err = c.forward(r); err != nil {
			return false
		}
		out = c.redirect(r, out)
	case silent:
	default:
		return false
	}
	c.cluster.share.served(c, r, act == silent)
	return act == silent || c.write(out)
}

// take returns the transaction for id, held. It returns nil if the node was killed
// or the cluster is closing; the handler must then return hangup.
func (c *conn) take(id string) *transaction {
	t := c.cluster.txns.take(id)
	if t != nil && c.process.isKilled.Load() {
		t.release()
		return nil
	}
	return t
}

func (c *conn) write(frame []byte) bool {
	if !c.node.awake() {
		return false
	}
	_, err := c.client.Write(frame)
	return err == nil
}

// forward sends a request unchanged to this node's kfake broker and returns the
// response frame.
func (c *conn) forward(r *request) ([]byte, error) {
	up, err := c.upstream(c.node.id)
	if err != nil {
		return nil, err
	}
	return up.roundTrip(r.frame)
}

// forwardDecoded is like forward, but decodes the response so that the handler
// can modify it.
func (c *conn) forwardDecoded(r *request) (kmsg.Response, error) {
	frame, err := c.forward(r)
	if err != nil {
		return nil, err
	}
	return decodeResponse(r.req, frame)
}

// forwardSilent is like forward, for a request that gets no response.
func (c *conn) forwardSilent(r *request) bool {
	up, err := c.upstream(c.node.id)
	return err == nil && up.send(r.frame) == nil
}

// call sends req, at the version already set, to this node's kfake broker. It
// uses the client's connection, so kfake checks the client's ACLs. On error the
// handler must return hangup.
func (c *conn) call(req kmsg.Request) (kmsg.Response, error) { return c.callNode(c.node.id, req) }

// callNode is like call, but sends to the given kfake broker.
func (c *conn) callNode(node int32, req kmsg.Request) (kmsg.Response, error) {
	up, err := c.upstream(node)
	if err != nil {
		return nil, err
	}
	return up.call(req)
}

// upstream returns the client's connection to a kfake broker.
func (c *conn) upstream(node int32) (*upstream, error) {
	if up := c.ups[node]; up != nil {
		return up, nil
	}
	raw, err := c.cluster.nodes[node].kfake.dial(c.remote)
	if err != nil {
		return nil, err
	}
	up := newUpstream(c.connected, raw)
	c.ups[node] = up
	if node != c.node.id {
		if err := c.loginTo(up); err != nil {
			return nil, err
		}
	}
	return up, nil
}
