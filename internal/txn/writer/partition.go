package writer

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/txn/spans"
)

// partition is a partition that a transaction writes to. Writer.mu guards it.
type partition struct {
	tx    *transaction
	topic *topic
	id    int32

	batches  []*batch  // the batches whose promises have not been queued, oldest first; the last one may be open
	one      [1]*batch // initial backing array of batches
	buffered int64     // records in batches

	own          ownership
	registration registration
	topicID      [16]byte // as passed to Txn.Own
	nextSeq      int32    // the sequence number for the next batch that is numbered

	sink       *sink // the leader's sink; nil if the leader is unknown
	listedIn   *sink // the sink whose list includes the partition
	inflight   int   // requests with a batch of the partition
	inflightAt *sink // the sink that sent them
	lastReq    *request
	accepted   bool // a batch was accepted, so the coordinator and the leader know that the transaction writes to the partition

	written spans.Extent // the accepted batches

	// Retries.
	paused          bool             // nothing is sent until a backoff expires or the metadata is refreshed
	pause           time.Duration    // the backoff, excluding the wait for metadata
	fails           int              // consecutive failures
	unknown         int64            // consecutive responses that the topic or partition does not exist
	countedMetadata *transport.Topic // the metadata last counted in unknown
	lastFailure     waitReason       // the latest failure since a batch was last accepted
}

// ownership is whether the session has added a partition to the transaction and made
// the writer its owner.
type ownership uint8

const (
	unowned ownership = iota
	owning            // Txn.Own is queued or in progress
	owned             // nextSeq is set
)

// openBatch returns the batch that accepts records, or nil if there is none.
func (p *partition) openBatch() *batch {
	if n := len(p.batches); n > 0 && p.batches[n-1].state == batchOpen {
		return p.batches[n-1]
	}
	return nil
}

// newBatch opens a batch. For the first one it also looks up the partition's leader and
// queues the partition to be added to the transaction. It returns nil if the leader
// lookup failed the transaction.
func (p *partition) newBatch() *batch {
	w := p.tx.w
	p.topic.useCachedMetadata(w)
	if p.sink == nil && !p.paused {
		p.findLeader()
		if p.tx.err != nil {
			return nil
		}
	}
	b := &batch{p: p, since: time.Now(), baseOffset: -1, appendMillis: -1}
	p.batches = append(p.batches, b)
	if p.sink != nil {
		p.sink.add(p)
	}
	if p.own == unowned {
		p.queueOwn(p.topic.metadata.ID)
	}
	w.watchDeadlines()
	w.watchLinger(b)
	return b
}

// close stops b from accepting records, so that it can be sent.
func (p *partition) close(b *batch) {
	b.state = batchClosed
	b.numRecords, b.plainLen = len(b.recs), len(b.buf)
	if p.own == owned {
		p.number(b)
	}
	p.tx.w.endGathering()
	p.tx.w.finish(b)
}

// number assigns b its sequence number.
func (p *partition) number(b *batch) {
	b.seq = p.nextSeq
	b.numbered = true
	p.nextSeq = addSequence(p.nextSeq, b.numRecords)
}

// nextBatch returns the oldest unsent batch, or nil if there is none or it may not be
// sent yet: the leader deduplicates only the last MaxInflight batches, and must still
// recognize the oldest if it is retried after a lost response.
func (p *partition) nextBatch() *batch {
	for _, b := range p.batches[:min(len(p.batches), MaxInflight)] {
		if b.state < batchSent {
			return b
		}
	}
	return nil
}

// hasUnsent reports whether any batch is waiting to be put in a request.
func (p *partition) hasUnsent() bool {
	return slices.ContainsFunc(p.batches, func(b *batch) bool { return b.state < batchSent })
}

// sendableBy reports whether s may send the next batch now.
//
// Until a batch has been accepted, only one is in flight: a leader with no state for the
// producer accepts any initial sequence number, so if the second batch arrived first, the
// first would be rejected.
//
// After a leader change, nothing is sent until all requests to the old leader have
// completed, because the new leader would keep rejecting it as out of order.
func (p *partition) sendableBy(s *sink) bool {
	if p.paused || p.own != owned || p.sink != s || p.waitsForCoordinator() {
		return false
	}
	if p.inflight == 0 {
		return true
	}
	return p.accepted && p.inflightAt == s && p.tx.w.sieve == nil // sifting allows one batch in flight per partition: see sieve
}

// sendIfDue triggers the leader's sink if p is due.
func (p *partition) sendIfDue() {
	if p.due() {
		p.sink.send()
	}
}

// due reports whether the leader's sink should scan for batches to send now. A sink scans
// all its partitions, possibly thousands, so a partition does not trigger a scan when
// another event will trigger one in time.
func (p *partition) due() bool {
	s, w := p.sink, p.tx.w
	if s == nil || p.own != owned || p.waitsForCoordinator() { // the sink scans when that wait is over
		return false
	}
	b := p.nextBatch()
	isFilling := b != nil && b.state == batchOpen
	callerWaits := w.flushes > 0 || w.syncProduces > 0 || w.waitingProduces > 0
	if !isFilling || callerWaits {
		return true
	}
	if w.opts.Linger > 0 { // the sink scans when the timer fires
		return time.Since(b.since) >= w.opts.Linger
	}
	return len(s.inflight) == 0 // otherwise the sink scans on the next response
}

// dropUnsent fails the batches that are not in a request, or whose request has not been
// encoded yet. Such a request is sent without them.
func (p *partition) dropUnsent(err error) {
	for _, b := range p.batches {
		switch {
		case b.state < batchSent:
			b.fail(err)
		case b.state == batchSent && b.req.withhold():
			b.abandon(err)
		}
	}
	p.queueFinished()
}

// fail fails a batch that is not in a request.
func (b *batch) fail(err error) {
	b.state = batchFailed
	b.err = err
	b.p.tx.mayArrive = b.p.tx.mayArrive || b.maybeSent
	if !b.finishing { // else the worker frees it
		b.freeBuf()
	}
}

// abandon fails a batch that is in a request, without waiting for the response.
func (b *batch) abandon(err error) {
	b.state = batchFailed
	b.abandoned = true
	b.err = err
	if !b.maybeSent {
		withheld := b.req.withhold()
		b.maybeSent = !withheld
	}
	b.p.tx.mayArrive = b.p.tx.mayArrive || b.maybeSent
}

// awaitsResponse reports whether a batch of p is in an in-flight request that may have
// been written.
func (p *partition) awaitsResponse() bool {
	return p.inflight > 0 && slices.ContainsFunc(p.inflightAt.inflight, func(q *request) bool {
		return q.tx == p.tx && q.maybeWritten() && slices.ContainsFunc(q.batches, func(b *batch) bool { return b.p == p })
	})
}

// queueFinished queues the promises of the finished batches at the head of the queue. A
// newer batch that was accepted first waits, to keep promises in order.
func (p *partition) queueFinished() {
	w := p.tx.w
	n := 0
	for ; n < len(p.batches) && p.batches[n].state.finished(); n++ {
		b := p.batches[n]
		p.buffered -= int64(len(b.recs))
		w.queuePromises(b.promise())
		w.freeSpace(b.recs)
		b.recs = nil
	}
	if n > 0 {
		p.batches = slices.Delete(p.batches, 0, n)
	}
}

// promise returns the promises of a batch that is finished.
func (b *batch) promise() *batchPromise {
	bp := &batchPromise{
		tx: b.p.tx, recs: b.recs, err: b.err, maybeSent: b.maybeSent, rejected: b.rejected,
		baseOffset: b.baseOffset, appendMillis: b.appendMillis,
	}
	if b.state != batchAccepted {
		return bp // without attributes: a worker may be changing the codec
	}
	attrs := kgo.RecordAttrsOpts{Codec: b.codec, Transactional: true}
	if b.appendMillis >= 0 {
		attrs.TimestampType = 1
	}
	bp.attrs = kgo.NewRecordAttrs(attrs)
	if len(b.p.tx.w.hooks.onWritten) > 0 {
		bp.written = &writtenBatch{
			node: b.req.sink.node, topic: b.p.topic.name, partition: b.p.id,
			metrics: kgo.ProduceBatchMetrics{
				NumRecords: b.numRecords, UncompressedBytes: b.plainLen,
				CompressedBytes: b.sentLen, CompressionType: uint8(b.codec),
			},
		}
	}
	return bp
}
