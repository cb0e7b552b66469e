package writer

import (
	"slices"
	"time"
)

// sink sends to one broker. Writer.mu guards it.
//
// A request is handed to the lane only after the previous one has been encoded, which
// keeps them in order on the connection. At most Options.MaxInflight are in flight.
type sink struct {
	w          *Writer
	node       int32
	partitions []*partition // the partitions that may have something to send
	inflight   []*request   // handed to the lane, oldest first
	encoding   *request     // the last of inflight, if it has not been encoded
}

// maxRequest limits the size of a request in bytes. Larger requests are no faster.
const maxRequest = 3 << 20

// fillTime is how long an open batch waits to be filled while other batches keep
// requests in flight. It is kgo's default linger.
const fillTime = 10 * time.Millisecond

// sink returns the sink of a broker.
func (w *Writer) sink(node int32) *sink {
	for _, s := range w.sinks {
		if s.node == node {
			return s
		}
	}
	s := &sink{w: w, node: node}
	w.sinks = append(w.sinks, s)
	return s
}

// add adds p to the partitions that s scans. p may be listed twice if its leadership
// moved away and back.
func (s *sink) add(p *partition) {
	if p.listedIn != s {
		p.listedIn = s
		s.partitions = append(s.partitions, p)
	}
}

// forget removes the partitions of a finished transaction and clears the list's spare
// capacity, so that an idle writer does not retain the transaction.
func (s *sink) forget(tx *transaction) {
	s.partitions = slices.DeleteFunc(s.partitions, func(p *partition) bool { return p.tx == tx })
	clear(s.partitions[len(s.partitions):cap(s.partitions)])
}

// sendAll calls send on every sink.
func (w *Writer) sendAll() {
	for _, s := range w.sinks {
		s.send()
	}
}

// send puts the next request into the outbox, if any batch is due. The request is sent
// when mu is released.
func (s *sink) send() {
	w := s.w
	if s.encoding != nil || len(s.inflight) >= w.opts.MaxInflight || len(s.partitions) == 0 {
		return
	}
	if w.flushesManually() && w.flushes == 0 && w.syncProduces == 0 {
		return
	}
	if w.tx != nil {
		w.tx.failIfSessionDead()
		w.tx.registerIfWide()
	}
	s.closeBatches()
	if q := s.newRequest(); q != nil {
		s.encoding = q
		s.inflight = append(s.inflight, q)
		w.outbox = append(w.outbox, q)
	}
}

// closeBatches closes the open batches that should be sent before they are full.
//
// Without a linger, that happens when nothing is in flight to the broker; until then,
// records accumulate instead of being sent in many small batches. If other partitions
// always have something in flight, a batch is closed after fillTime. With a linger, all
// batches are closed when one of them is full or its linger expires, as kgo documents.
func (s *sink) closeBatches() {
	w := s.w
	now := time.Now()
	wait := time.Duration(0)
	switch linger := w.opts.Linger; {
	case w.flushes > 0, w.syncProduces > 0, linger > 0 && w.waitingProduces > 0:
	case linger > 0:
		if !s.anySendable(func(b *batch) bool { return b.state != batchOpen || now.Sub(b.since) >= linger }) {
			return
		}
	case len(s.inflight) > 0, s.anySendable(func(b *batch) bool { return b.state != batchOpen }):
		wait = fillTime
	}
	for _, p := range s.partitions {
		b := p.nextBatch()
		if b == nil || b.state != batchOpen {
			continue
		}
		// A batch that cannot be sent yet stays open for more records. During a flush none are
		// expected, so it is closed and compressed while it waits.
		if w.flushes > 0 || p.sendableBy(s) && now.Sub(b.since) >= wait {
			p.close(b)
		}
	}
}

// anySendable reports whether any partition's next batch is sendable by s and satisfies
// the predicate.
func (s *sink) anySendable(is func(*batch) bool) bool {
	return slices.ContainsFunc(s.partitions, func(p *partition) bool {
		b := p.nextBatch()
		return b != nil && p.sendableBy(s) && is(b)
	})
}

// newRequest builds a request from the ready batches, one per partition. It returns nil
// if there are none.
func (s *sink) newRequest() *request {
	w := s.w
	// Partitions that are new to the transaction are sent together, because a second request
	// with new partitions would have to wait for the first one's response. So they wait up
	// to fillTime for batches that a worker is still finishing.
	holdNew := s.anySendable(func(b *batch) bool {
		return b.state == batchClosed && !b.p.accepted && b.p.tx.tv2 && time.Since(b.since) < fillTime
	})
	var q *request
	waiting := s.partitions[:0]
	var served []*partition
	for _, p := range s.partitions {
		if q != nil && p.lastReq == q { // listed twice
			continue
		}
		if p.sink != s || !p.hasUnsent() {
			if p.listedIn == s {
				p.listedIn = nil
			}
			continue
		}
		b := p.nextBatch()
		isSendable := b != nil && b.state == batchReady && p.sendableBy(s)
		isHeld := holdNew && !p.accepted
		joinsRequest := isSendable && !isHeld && (q == nil || q.takes(b))
		if !joinsRequest {
			waiting = append(waiting, p)
			continue
		}
		if q == nil {
			q = &request{tx: p.tx, sink: s, since: time.Now(), timeout: int32(w.opts.RequestTimeout.Milliseconds())}
			q.batches = q.one[:0]
		}
		q.add(b)
		served = append(served, p)
	}
	waiting = append(waiting, served...) // the next request begins with those that have waited
	s.partitions = waiting
	if q != nil {
		q.complete()
	}
	return q
}

// encoded is called by the lane when q has been encoded: the next request may follow.
func (s *sink) encoded(q *request) {
	s.w.mu.Lock()
	defer s.w.unlockAndSend()
	if s.encoding == q {
		s.encoding = nil
		s.send()
	}
}
