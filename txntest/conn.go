package txntest

import (
	"bufio"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// conn serves one client connection, one request at a time, as a broker does.
//
// One goroutine runs the handlers. A second one reads, so that a client
// disconnect is detected while a request is being served.
type conn struct {
	login

	cluster *Cluster
	node    *node

	client net.Conn // to faultnet, which relays it to the client
	remote net.Addr // the client's address

	// writing holds a token from when a frame is read until kfake has received it.
	// A client may send a Produce with acks=0 and disconnect, and the connection
	// to kfake must stay open until that frame is delivered
	// (TestProduceWithoutAcksArrives).
	writing  chan struct{}
	hasToken bool // the handler must release its frame's token

	// pinned holds a token while a handler is partway through a sequence of
	// requests and needs the connections to kfake to stay open; see pin.
	pinned chan struct{}

	done  chan struct{} // closed when the connection closes
	ended atomic.Bool

	mu     sync.Mutex
	ups    map[int32]*upstream // by kfake node ID
	onEnds []func()
}

func newConn(n *node, client net.Conn, remote net.Addr) *conn {
	return &conn{
		cluster: n.c, node: n, client: client, remote: remote,
		writing: make(chan struct{}, 1),
		pinned:  make(chan struct{}, 1),
		done:    make(chan struct{}),
		ups:     make(map[int32]*upstream),
	}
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
		ok := c.handle(frame)
		c.delivered()
		if !ok {
			break
		}
	}
	c.end()
	for range frames { // the reader may be sending one
		<-c.writing
	}
	<-read
	for _, fn := range slices.Backward(c.onEnds) {
		fn()
	}
}

// read sends the client's frames to serve until the client closes the connection.
func (c *conn) read(frames chan<- []byte) {
	defer close(frames)
	in := bufio.NewReader(c.client)
	for {
		frame, err := readFrame(in, maxRequest)
		c.writing <- struct{}{} // wait until kfake has the previous frame
		if err != nil {
			<-c.writing
			c.end()
			return
		}
		select {
		case frames <- frame:
		case <-c.cluster.closing: // a closed connection cannot be detected while blocked here
			<-c.writing
			c.end()
			return
		}
	}
}

// delivered releases the current frame's token once kfake has received the frame.
func (c *conn) delivered() {
	if c.hasToken {
		c.hasToken = false
		<-c.writing
	}
}

// end closes the connections to the client and to kfake.
func (c *conn) end() {
	if c.ended.Swap(true) {
		return
	}
	close(c.done)
	_ = c.client.Close()
	c.pin()
	defer c.unpin()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, up := range c.ups {
		up.close()
	}
}

// pin keeps the connections to kfake open until unpin. Because end waits for
// unpin, a handler must not block on anything but kfake in between.
func (c *conn) pin()   { c.pinned <- struct{}{} }
func (c *conn) unpin() { <-c.pinned }

// handle serves one request. If it returns false, the connection must be closed.
func (c *conn) handle(frame []byte) bool {
	c.hasToken = true
	if !c.node.awake() {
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
	return up.roundTrip(r.frame, c.delivered)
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
	return up.call(req, c.delivered)
}

// upstream returns the client's connection to a kfake broker.
func (c *conn) upstream(node int32) (*upstream, error) {
	c.mu.Lock()
	up := c.ups[node]
	c.mu.Unlock()
	if up != nil {
		return up, nil
	}
	raw, err := c.cluster.nodes[node].kfake.dial(c.remote)
	if err != nil {
		return nil, err
	}
	up = newUpstream(raw)
	c.mu.Lock()
	c.ups[node] = up
	ended := c.ended.Load()
	c.mu.Unlock()
	if ended {
		up.close()
		return nil, net.ErrClosed
	}
	if node != c.node.id {
		if err := c.loginTo(up); err != nil {
			return nil, err
		}
	}
	return up, nil
}
