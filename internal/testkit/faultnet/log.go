package faultnet

import (
	"context"
	"time"
)

// record is one entry of the log. What begin sets does not change; the rest is
// guarded by the Net's mutex.
type record struct {
	Request
	flex bool // the request's header ends in tags
}

// begin logs a request and returns the faults that may match it.
func (n *Net) begin(c *conn, h header, clientID string) (*record, []*Injection) {
	rec := &record{Request: Request{
		Conn: c.id, Addr: c.addr,
		Key: h.key, Version: h.version, CorrelationID: h.corr,
		ClientID: clientID, At: time.Now(),
	}}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.seq++
	rec.Seq = n.seq
	rec.Node = n.nodeLocked(c.addr)
	rec.make = n.requests[h.key]
	kind := [2]int16{h.key, h.version}
	flex, known := n.flex[kind]
	if !known {
		flex = rec.flexible()
		n.flex[kind] = flex
	}
	rec.flex = flex
	if !n.noLog {
		n.log = append(n.log, rec)
	}
	n.counts[h.key]++
	n.total++
	n.changedLocked()
	return rec, n.candidatesLocked(h.key, rec.Node)
}

// update changes a log entry.
func (n *Net) update(rec *record, change func(*Request)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change(&rec.Request)
	n.changedLocked()
}

func (n *Net) snapshot(rec *record) Request {
	n.mu.Lock()
	defer n.mu.Unlock()
	return rec.Request
}

// delivered logs that all of a request was written to the broker's connection.
func (n *Net) delivered(rec *record) {
	if rec != nil {
		n.update(rec, func(r *Request) { r.Delivered = true })
	}
}

// keepBody logs the body of a request, which begins with the header's tags.
func (n *Net) keepBody(rec *record, body []byte) {
	if rec.flex {
		body = stripTags(body)
	}
	n.update(rec, func(r *Request) { r.Body = body })
}

// capturesResponse reports whether the Net needs a copy of a response of this size.
func (n *Net) capturesResponse(rec *record, size int) bool {
	return rec.Key == metadataKey || n.keeps(rec.Key, size)
}

// responded logs that the client received a response. frame is nil if the Net did not capture
// it. served reports whether the broker responded.
func (n *Net) responded(rec *record, frame []byte, served bool) {
	var response []byte
	if frame != nil {
		response = frame[8:]
		if rec.flex && rec.Key != apiVersionsKey {
			response = stripTags(response)
		}
		if rec.Key == metadataKey && served {
			n.learn(rec.Version, response)
		}
		if !n.keeps(rec.Key, len(frame)-8) {
			response = nil
		}
	}
	n.update(rec, func(r *Request) {
		r.Responded, r.Response = true, response
		r.Served = r.Served || served
	})
}

// keeps reports whether the log retains bodies of this key and size.
func (n *Net) keeps(key int16, size int) bool {
	switch key {
	case produceKey, fetchKey, shareFetchKey:
		if !n.dataBody {
			return false
		}
	}
	return !n.noLog && size <= maxBody
}

// Requests returns how many requests of a key the client has written since New or Reset,
// including those that never reached a broker. Any counts all keys.
func (n *Net) Requests(key int16) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.countLocked(key)
}

func (n *Net) countLocked(key int16) int {
	if key == Any {
		return n.total
	}
	return n.counts[key]
}

// Log returns the requests since New or Reset, in the order they were written.
func (n *Net) Log() []Request {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.logLocked()
}

func (n *Net) logLocked() []Request {
	all := make([]Request, len(n.log))
	for i, rec := range n.log {
		all[i] = rec.Request
	}
	return all
}

// Wait calls done now and after each change of the log, until done returns true. If ctx
// is done first, it returns the cause.
func (n *Net) Wait(ctx context.Context, done func(log []Request) bool) error {
	n.mu.Lock()
	n.waiters++
	defer func() {
		n.mu.Lock()
		n.waiters--
		n.mu.Unlock()
	}()
	for {
		log, changed := n.logLocked(), n.changed
		n.mu.Unlock()
		if done(log) {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		n.mu.Lock()
	}
}

// WaitRequests waits until the client has written count requests of the key.
func (n *Net) WaitRequests(ctx context.Context, key int16, count int) error {
	return n.wait(ctx, func() bool { return n.countLocked(key) >= count })
}

// wait waits until done returns true, which it calls with the mutex locked.
func (n *Net) wait(ctx context.Context, done func() bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.waiters++
	defer func() { n.waiters-- }()
	for !done() {
		changed := n.changed
		n.mu.Unlock()
		var err error
		select {
		case <-changed:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		n.mu.Lock()
		if err != nil {
			return err
		}
	}
	return nil
}

// changedLocked wakes the goroutines in Wait and wait.
func (n *Net) changedLocked() {
	if n.waiters > 0 {
		close(n.changed)
		n.changed = make(chan struct{})
	}
}

// Reset empties the log, removes all faults, and undoes every Down and Blackhole.
// Connections stay open, registered types and known nodes stay known.
func (n *Net) Reset() {
	n.UpAll()
	n.HealAll()
	n.mu.Lock()
	defer n.mu.Unlock()
	for len(n.injections) > 0 {
		n.injections[0].removeLocked()
	}
	n.log = nil
	n.total = 0
	clear(n.counts)
	n.changedLocked()
}
