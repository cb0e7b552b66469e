package faultnet

import (
	"encoding/binary"
	"net"
	"os"
	"slices"
)

// incoming is the state of the broker-to-client direction, guarded by rmu.
type incoming struct {
	err    error  // the error that inner failed with
	opaque bool   // not the Kafka protocol: forward everything
	ready  []byte // for the client
	raw    []byte // from the broker, not parsed yet; begins with a frame

	// The frame being forwarded.
	left int       // bytes still to come
	cur  *exchange // nil if the frame matches no request
	tee  bool
	copy []byte
}

// Read reads response bytes. A response that no fault affects is read from the broker's
// connection directly into p.
func (c *conn) Read(p []byte) (int, error) {
	c.rmu.Lock()
	defer c.rmu.Unlock()
	in := &c.in
	for {
		if err := c.readable(); err != nil {
			return 0, err
		}
		if len(p) == 0 {
			return 0, nil
		}
		if len(in.ready) > 0 {
			n := copy(p, in.ready)
			in.ready = in.ready[n:]
			return n, nil
		}
		if in.left == 0 {
			if ex := c.localHead(); ex != nil {
				c.serve(ex, nil)
				continue
			}
		}
		if c.digest() {
			continue
		}
		if in.err != nil {
			if len(in.raw) == 0 {
				return 0, in.err
			}
			in.ready, in.raw = in.raw, nil // the rest of an incomplete frame
			if _, special := c.specialHead(in.ready); special {
				in.ready = nil
			}
			continue
		}
		if n, err := c.refill(p); n > 0 || err != nil {
			return n, err
		}
	}
}

// readable waits while the connection is stalled. It returns an error if the connection
// cannot be read any more.
func (c *conn) readable() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.closed:
			return c.opError("read", net.ErrClosed)
		case c.ended != nil:
			return c.ended
		case passed(c.readBy):
			return c.opError("read", os.ErrDeadlineExceeded)
		case !c.stalled:
			return nil
		}
		c.sleepLocked(nil, c.readBy)
	}
}

// refill reads from the broker, into p if the bytes can be forwarded unchanged and otherwise
// into raw. It returns 0 and nil if Read must recheck the state.
func (c *conn) refill(p []byte) (int, error) {
	in := &c.in
	direct := len(in.raw) == 0
	buf := p
	if !direct {
		in.raw = slices.Grow(in.raw, max(512, c.missing()))
		buf = in.raw[len(in.raw):cap(in.raw)]
	}
	n, stalled, err := c.readInner(buf)
	switch {
	case err != nil && isTimeout(err):
		return 0, err
	case err != nil:
		in.err = err
	}
	if !direct {
		in.raw = in.raw[:len(in.raw)+n]
		return 0, nil
	}
	passed := 0
	if !stalled {
		passed = c.scan(buf[:n])
	}
	in.raw = append(in.raw, buf[passed:n]...)
	return passed, nil
}

// readInner reads once from the broker, unless a synthetic response is next. A read that
// wakeLocked interrupts returns no error.
func (c *conn) readInner(buf []byte) (n int, stalled bool, err error) {
	c.mu.Lock()
	if c.ended != nil || c.in.left == 0 && len(c.pending) > 0 && c.pending[0].kind == exLocal {
		c.mu.Unlock()
		return 0, false, nil
	}
	c.reading = true
	c.mu.Unlock()

	n, err = c.inner.Read(buf)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.reading = false
	if c.woken {
		c.woken = false
		if c.ended == nil {
			_ = c.inner.SetReadDeadline(c.readBy)
		}
		if isTimeout(err) {
			err = nil
		}
	}
	return n, c.stalled, err
}

// digest moves bytes from raw to ready if they can be forwarded, or completes the exchange of
// a fully read response that a fault affects. It reports whether it made progress.
func (c *conn) digest() bool {
	in := &c.in
	if n := c.scan(in.raw); n > 0 {
		in.ready = c.shift(n)
		return true
	}
	ex, special := c.specialHead(in.raw)
	switch {
	case special && ex == nil:
		return true // a synthetic response comes first
	case !special || c.missing() > 0:
		return false
	}
	if ex.hold != nil {
		ex.hit.inj.markApplied()
	}
	if !c.holdOver(ex) {
		return true // the connection may have changed meanwhile
	}
	c.serve(ex, c.shift(frameSize(in.raw)))
	return true
}

// shift removes the first n bytes of raw and returns them.
func (c *conn) shift(n int) []byte {
	raw := c.in.raw
	c.in.raw = raw[n:]
	if n == len(raw) {
		c.in.raw = nil
	}
	return raw[:n:n]
}

// missing returns how many bytes of the first frame in raw are still to come.
func (c *conn) missing() int {
	if len(c.in.raw) < 8 {
		return 8 - len(c.in.raw)
	}
	return max(0, frameSize(c.in.raw)-len(c.in.raw))
}

func frameSize(b []byte) int { return 4 + int(int32(binary.BigEndian.Uint32(b))) }

// scan returns how many leading bytes of b can be forwarded to the client unchanged.
func (c *conn) scan(b []byte) int {
	in := &c.in
	n := 0
	for n < len(b) {
		switch {
		case in.opaque:
			return len(b)
		case in.left > 0:
			k := min(in.left, len(b)-n)
			if in.tee {
				in.copy = append(in.copy, b[n:n+k]...)
			}
			in.left -= k
			n += k
			if in.left == 0 {
				c.passedWhole()
			}
		case !c.openFrame(b[n:]):
			return n
		}
	}
	return n
}

// openFrame starts forwarding the first frame of b. It returns false if a fault affects the
// frame, or if b is too short to tell.
func (c *conn) openFrame(b []byte) bool {
	in := &c.in
	if len(b) < 4 {
		return false
	}
	if size := frameSize(b) - 4; size < 4 || size > maxFrame {
		in.opaque = true
		return true
	}
	if len(b) < 8 {
		return false
	}
	ex, special := c.specialHead(b)
	if special {
		return false
	}
	in.left = frameSize(b)
	in.cur = ex
	in.tee = ex != nil && c.net.capturesResponse(ex.rec, in.left-8)
	if in.tee {
		in.copy = make([]byte, 0, min(in.left, 1<<20)) // the size that the broker sent may be wrong
	}
	if ex != nil {
		c.forget(ex)
	}
	return true
}

// passedWhole is called when all of a frame has passed.
func (c *conn) passedWhole() {
	in := &c.in
	if in.cur != nil {
		var frame []byte
		if in.tee {
			frame = in.copy
		}
		c.net.responded(in.cur.rec, frame, true)
	}
	in.cur, in.copy, in.tee = nil, nil, false
}

// holdOver waits for the end of an exchange's delay, or for a change of the connection. It
// reports whether the delay is over.
func (c *conn) holdOver(ex *exchange) bool {
	if ex.hold == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	ex.hold.start()
	if ex.hold.over() {
		return true
	}
	if c.ended == nil && !passed(c.readBy) {
		c.sleepLocked(ex.hold.release, ex.hold.until, c.readBy)
	}
	return false
}
