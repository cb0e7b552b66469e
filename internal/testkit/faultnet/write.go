package faultnet

import (
	"bytes"
	"errors"
	"net"
	"os"
	"syscall"
)

// outgoing is the state of the client-to-broker direction, guarded by wmu.
type outgoing struct {
	err    error  // of an earlier Write, which may have written half a request
	opaque bool   // not the Kafka protocol: forward everything
	head   []byte // the beginning of a header
	id     string // the last client ID, so as not to allocate the same string again
	// rawNext: after this frame come SASL tokens without headers.
	rawNext bool

	// The frame whose header is complete and whose end is still to come.
	h     header
	rec   *record
	left  int          // bytes still to come
	cands []*Injection // if not empty, the frame is collected until one can match it
	frame []byte       // what was collected
	keep  bool         // copy the body for the log
	body  []byte
}

// errDropped is returned for a request that the broker does not get. Write succeeds then.
var errDropped = errors.New("the request was dropped")

// Write sends p, but buffers a header until it is complete, and a whole request if a
// fault may match it. After an error all later calls fail.
func (c *conn) Write(p []byte) (int, error) {
	c.wmu.Lock()
	defer c.wmu.Unlock()
	taken := 0
	for {
		if err := c.writable(); err != nil {
			return taken, err
		}
		if c.out.err != nil || taken == len(p) {
			return taken, c.out.err
		}
		n, err := c.take(p[taken:])
		taken += n
		switch {
		case errors.Is(err, errDropped):
			return len(p), nil
		case err != nil:
			c.out.err = err
			return taken, err
		case taken == len(p):
			return taken, nil // even if the connection was closed meanwhile
		}
	}
}

func (c *conn) writable() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.writableLocked()
}

func (c *conn) writableLocked() error {
	switch {
	case c.closed:
		return c.opError("write", net.ErrClosed)
	case c.ended != nil:
		return c.opError("write", errReset)
	case passed(c.writeBy):
		return c.opError("write", os.ErrDeadlineExceeded)
	}
	return nil
}

var errReset = os.NewSyscallError("write", syscall.ECONNRESET)

// take sends or buffers the first bytes of p, up to the end of a frame, and returns their
// number.
func (c *conn) take(p []byte) (int, error) {
	o := &c.out
	switch {
	case o.opaque:
		return c.send(p, nil)
	case o.left > 0:
		piece := p[:min(o.left, len(p))]
		o.left -= len(piece)
		return c.continueFrame(piece)
	case o.rawNext:
		o.opaque = true
		return c.send(p, nil)
	case len(o.head) > 0:
		return c.growHead(p)
	}
	h, need, ok := parseHeader(p, c.net.maxRequest)
	switch {
	case !ok:
		o.opaque = true
		return c.send(p, nil)
	case need > 0:
		o.head = append(o.head, p...)
		return len(p), nil
	}
	piece := p[:min(h.total, len(p))]
	return c.startFrame(h, piece)
}

// growHead adds bytes to an incomplete header, no more than belong to it.
func (c *conn) growHead(p []byte) (int, error) {
	o := &c.out
	_, need, _ := parseHeader(o.head, c.net.maxRequest)
	n := min(need-len(o.head), len(p))
	o.head = append(o.head, p[:n]...)
	h, need, ok := parseHeader(o.head, c.net.maxRequest)
	if ok && need > 0 {
		return n, nil
	}
	head := o.head
	o.head = nil
	var err error
	if ok {
		_, err = c.startFrame(h, head)
	} else {
		o.opaque = true
		_, err = c.send(head, nil)
	}
	return n, err
}

// startFrame begins a frame. piece is what the client has written of it so far.
func (c *conn) startFrame(h header, piece []byte) (int, error) {
	o := &c.out
	if id := h.clientID(piece); string(id) != o.id {
		o.id = string(id)
	}
	o.h = h
	o.left = h.total - len(piece)
	o.rawNext = h.key == saslHandshakeKey && h.version == 0
	o.rec, o.cands = c.net.begin(c, h, o.id)
	o.keep = c.net.keeps(h.key, h.total-h.body)
	if len(o.cands) > 0 {
		return c.collect(piece)
	}
	c.expect(&exchange{rec: o.rec, corr: h.corr})
	if o.keep {
		o.body = append(make([]byte, 0, h.total-h.body), piece[h.body:]...)
	}
	return c.pass(piece)
}

func (c *conn) continueFrame(piece []byte) (int, error) {
	o := &c.out
	if len(o.cands) > 0 {
		return c.collect(piece)
	}
	if o.keep {
		o.body = append(o.body, piece...)
	}
	return c.pass(piece)
}

// pass sends a piece of a frame that no fault can match.
func (c *conn) pass(piece []byte) (int, error) {
	o := &c.out
	if o.left > 0 {
		return c.send(piece, nil)
	}
	if o.keep {
		c.net.keepBody(o.rec, o.body)
		o.body = nil
	}
	return c.send(piece, o.rec)
}

// collect collects a frame that a fault may match, and decides when it is complete.
func (c *conn) collect(piece []byte) (int, error) {
	o := &c.out
	if o.left > 0 {
		o.frame = append(o.frame, piece...)
		return len(piece), nil
	}
	frame := piece // aliases the client's buffer if the frame came in one Write
	if len(o.frame) > 0 {
		o.frame = append(o.frame, piece...)
		frame, o.frame = o.frame, nil
	}
	return len(piece), c.decide(frame)
}

// send sends bytes to the broker, or adds them to the queue if there is one. rec is the log
// entry of the frame that ends with them.
func (c *conn) send(b []byte, rec *record) (int, error) {
	c.mu.Lock()
	if c.pumping != nil || c.stalled {
		defer c.mu.Unlock()
		if err := c.enqueueLocked(outItem{b: bytes.Clone(b), rec: rec}); err != nil {
			return 0, err
		}
		return len(b), nil
	}
	c.mu.Unlock()
	n, err := c.inner.Write(b)
	if err != nil {
		if ended := c.writable(); ended != nil {
			err = ended
		}
		return n, err
	}
	c.net.delivered(rec)
	return n, nil
}
