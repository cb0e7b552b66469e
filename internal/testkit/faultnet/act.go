package faultnet

import (
	"bytes"
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// decide applies the first fault that matches a complete request, or forwards the request if
// none does. frame may alias the client's buffer.
func (c *conn) decide(frame []byte) error {
	o := &c.out
	req := c.net.snapshot(o.rec)
	req.Body = frame[o.h.body:]
	if o.rec.flex {
		req.Body = stripTags(req.Body)
	}
	if o.keep {
		c.net.keepBody(o.rec, bytes.Clone(frame[o.h.body:]))
	}
	ex := &exchange{rec: o.rec, corr: o.h.corr}
	h, matched := c.net.pick(o.cands, req)
	if !matched {
		c.expect(ex)
		_, err := c.send(frame, o.rec)
		return err
	}
	c.net.update(o.rec, func(r *Request) { r.Action = h.Action })
	return c.act(h, ex, req, frame)
}

// act applies a fault to a request.
func (c *conn) act(h hit, ex *exchange, req Request, frame []byte) error {
	rec := ex.rec
	ex.hold = h.hold
	ex.hit = h
	switch h.Action {
	case Refuse:
		c.net.refuseNextDial(h.inj, c.addr)
		c.cut()
		return c.opError("write", errReset)
	case CutBefore:
		c.cut()
		return errDropped
	case CutLate:
		c.deliverLate(frame, rec, h.hold)
		return errDropped
	case DelayRequest:
		ex.hold = nil // the request is held, not the response
		c.expect(ex)
		return c.enqueue(outItem{b: bytes.Clone(frame), rec: rec, hold: h.hold})
	case Answer, AnswerAfter:
		if h.Action == Answer && expectsNoResponse(req) {
			return nil
		}
		payload, err := c.net.buildResponse(req, h.Fault)
		if err != nil {
			h.inj.fail(err)
			c.cut()
			return errDropped
		}
		ex.kind, ex.payload = exReplace, payload
		if h.Action == Answer {
			ex.kind = exLocal
			c.expect(ex)
			return nil
		}
	case CutAfter:
		ex.kind = exCut
	case Rewrite:
		head := frame[:len(frame)-len(req.Body)]
		req.Body = bytes.Clone(req.Body) // the client reuses it before the response comes
		kreq, err := req.Decode()
		if err != nil {
			h.inj.fail(err)
			c.cut()
			return errDropped
		}
		ex.kind, ex.req = exRewrite, kreq
		if h.EditRequest != nil {
			h.EditRequest(kreq)
			frame = kreq.AppendTo(bytes.Clone(head))
			binary.BigEndian.PutUint32(frame, uint32(len(frame)-4))
		}
	case Duplicate:
		c.expect(ex)
		c.expect(&exchange{corr: ex.corr, kind: exDrop})
		if _, err := c.send(frame, nil); err != nil {
			return err
		}
		_, err := c.send(frame, rec)
		return err
	}
	silent := expectsNoResponse(req)
	c.expect(ex)
	_, err := c.send(frame, rec)
	if err == nil && silent && h.Action == CutAfter {
		c.cut()
		return errDropped
	}
	return err
}

// expectsNoResponse reports whether req is a Produce with acks 0.
func expectsNoResponse(req Request) bool {
	if req.Key != produceKey {
		return false
	}
	r, err := req.Decode()
	if err != nil {
		return false
	}
	p, ok := r.(*kmsg.ProduceRequest)
	return ok && p.Acks == 0
}
