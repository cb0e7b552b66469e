package faultnet

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// exchange is an in-flight request. It determines what the client receives in response.
type exchange struct {
	rec     *record // nil for the copy of a Duplicate
	corr    int32
	kind    exchangeKind
	hold    *hold // nil: not held
	hit     hit
	req     kmsg.Request // for exRewrite
	payload []byte       // the frame for the client, for exLocal and exReplace
}

type exchangeKind uint8

const (
	exPass    exchangeKind = iota // the broker's response
	exLocal                       // payload; the broker never saw the request
	exReplace                     // payload, once the broker has responded
	exRewrite                     // the broker's response, edited
	exDrop                        // nothing
	exCut                         // a closed connection, once the broker has responded
)

// expect appends an exchange to those in flight. If its response is synthetic, expect wakes a
// Read that is waiting for the broker.
func (c *conn) expect(ex *exchange) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending = append(c.pending, ex)
	if ex.kind == exLocal {
		c.wakeLocked()
	}
}

func (c *conn) forget(ex *exchange) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.Index(c.pending, ex); i >= 0 {
		c.pending = slices.Delete(c.pending, i, i+1)
	}
}

// localHead returns the oldest exchange if its response is synthetic and no longer held.
func (c *conn) localHead() *exchange {
	c.mu.Lock()
	var ex *exchange
	if len(c.pending) > 0 && c.pending[0].kind == exLocal {
		ex = c.pending[0]
	}
	c.mu.Unlock()
	if ex == nil || !c.holdOver(ex) {
		return nil
	}
	return ex
}

// specialHead returns the exchange that the first frame in b belongs to, or nil if it is
// unknown. special reports that the frame cannot be forwarded as is. The result is (nil,
// true) if a synthetic response must be delivered first, and (nil, false) if b is shorter
// than a header.
func (c *conn) specialHead(b []byte) (ex *exchange, special bool) {
	if c.in.left > 0 || c.in.opaque || len(b) < 8 {
		return nil, false
	}
	corr := int32(binary.BigEndian.Uint32(b[4:]))
	c.mu.Lock()
	defer c.mu.Unlock()
	at := slices.IndexFunc(c.pending, func(ex *exchange) bool {
		return ex.corr == corr && ex.kind != exLocal
	})
	if at < 0 {
		return nil, false
	}
	// A broker responds in order, so earlier requests will never get a response (Produce with
	// acks 0). The exception is synthetic responses, which are delivered first.
	local := slices.IndexFunc(c.pending[:at], func(ex *exchange) bool { return ex.kind == exLocal })
	if local >= 0 {
		c.pending = slices.Delete(c.pending, 0, local)
		return nil, true
	}
	c.pending = slices.Delete(c.pending, 0, at)
	ex = c.pending[0]
	return ex, ex.kind != exPass || ex.hold != nil
}

// serve completes an exchange. frame is the broker's response, or nil if there is none.
func (c *conn) serve(ex *exchange, frame []byte) {
	c.forget(ex)
	served := frame != nil
	switch ex.kind {
	case exPass:
		c.in.ready = frame
	case exLocal, exReplace:
		c.in.ready = ex.payload
	case exDrop:
		return
	case exCut:
		c.net.update(ex.rec, func(r *Request) { r.Served = true })
		c.cut()
		return
	case exRewrite:
		edited, err := c.net.rewriteResponse(ex, frame)
		if err != nil {
			ex.hit.inj.fail(err)
			c.net.update(ex.rec, func(r *Request) { r.Served = true })
			c.cut()
			return
		}
		c.in.ready = edited
	}
	c.net.responded(ex.rec, c.in.ready, served)
}
