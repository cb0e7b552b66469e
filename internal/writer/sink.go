package writer

import (
	"slices"
	"time"
)

// sink sends to one broker. Writer.mu guards it.
//
// The next request is handed to the lane when the one before has been encoded, which
// keeps them in order on the connection. At most Options.MaxInflight are unanswered.
type sink struct {
	w          *Writer
	node       int32
	partitions []*partition // that may have something to send
	inflight   []*request   // handed to the lane, oldest first
	encoding   *request     // the last of inflight, if it has not been encoded
}

// maxRequest limits the bytes of a request. Larger ones gained nothing.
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

// add has s look at p from now on. The list may have p twice, if p's leader was another
// broker meanwhile.
func (s *sink) add(p *partition) {
	if p.listedIn != s {
		p.listedIn = s
		s.partitions = append(s.partitions, p)
	}
}

// forget drops the partitions of a transaction that has ended, also from the unused end of
// the list, so that an idle writer does not keep it in memory.
func (s *sink) forget(tx *transaction) {
	s.partitions = slices.DeleteFunc(s.partitions, func(p *partition) bool { return p.tx == tx })
	clear(s.partitions[len(s.partitions):cap(s.partitions)])
}

// sendAll has every broker's sink send what it may.
func (w *Writer) sendAll() {
	for _, s := range w.sinks {
		s.send()
	}
}

// send puts the next request into the outbox, if there is something to send and it is
// time. The request leaves when mu is released.
func (s *sink) send() {
	w := s.w
	if s.encoding != nil || len(s.inflight) >= w.opts.MaxInflight || len(s.partitions) == 0 {
		return
	}
	if w.opts.ManualFlushing && w.flushes == 0 && w.syncProduces == 0 {
		return
	}
	if w.tx != nil {
		w.tx.failIfSessionDead()
	}
	s.closeBatches()
	if q := s.newRequest(); q != nil {
		s.encoding = q
		s.inflight = append(s.inflight, q)
		w.outbox = append(w.outbox, q)
	}
}

// closeBatches closes open batches that are to be sent although they are not full.
//
// Without a linger, that is when nothing is in flight to the broker: while something is,
// records gather, instead of being sent in many small batches. If other partitions
// always have something in flight, a batch is closed after fillTime. With a linger, all
// batches are closed when one of them is full or has lingered, as kgo documents it.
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
		// A batch that cannot be sent yet stays open for more records. In a flush
		// none come, and it can be compressed in the meantime.
		if w.flushes > 0 || p.sendableBy(s) && now.Sub(b.since) >= wait {
			p.close(b)
		}
	}
}

// anySendable reports whether s may send the next batch of a partition for which is
// returns true.
func (s *sink) anySendable(is func(*batch) bool) bool {
	return slices.ContainsFunc(s.partitions, func(p *partition) bool {
		b := p.nextBatch()
		return b != nil && p.sendableBy(s) && is(b)
	})
}

// newRequest makes a request of the batches that are ready, one of each partition. It
// returns nil if there is none.
func (s *sink) newRequest() *request {
	w := s.w
	// Partitions that are new to the transaction are sent together, because a second
	// request with such would have to wait for the answer. So they wait for those that
	// a worker is still finishing, but not longer than fillTime.
	holdNew := s.anySendable(func(b *batch) bool {
		return b.state == batchClosed && !b.p.accepted && b.p.tx.newRules && time.Since(b.since) < fillTime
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
		if b == nil || b.state != batchReady || !p.sendableBy(s) || holdNew && !p.accepted || q != nil && !q.takes(b) {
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
