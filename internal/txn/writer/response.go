package writer

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

const keyProduce = 0

// requestDone is called by the lane when q completes with a response or an error.
// Requests may complete in any order, but are handled in the order in which they were
// sent.
func (s *sink) requestDone(q *request, resp kmsg.Response, maybeSent bool, err error) {
	w := s.w
	w.mu.Lock()
	q.done = true
	q.maybeSent = maybeSent && q.maybeWritten()
	q.err = err
	if err == nil {
		var ok bool
		q.resp, ok = resp.(*kmsg.ProduceResponse)
		if !ok {
			q.maybeSent = true
			q.err = fmt.Errorf("unexpected response type %T for a Produce request", resp)
		}
	}
	if s.encoding == q {
		s.encoding = nil
	}
	for len(s.inflight) > 0 && s.inflight[0].done {
		q := s.inflight[0]
		s.inflight = slices.Delete(s.inflight, 0, 1)
		s.handle(q)
	}
	s.send()
	w.reportRetries()
	w.unlockAndSend()
}

// reportRetries passes the queued retries to the user's hooks, and releases mu meanwhile.
//
// One goroutine reports at a time. Each response has its own goroutine, and a backoff can be
// under a millisecond, so the report of attempt 3 could otherwise overtake that of attempt 2.
// The batch is resent without waiting for the report, because a hook that calls Flush would
// wait for that batch forever.
func (w *Writer) reportRetries() {
	for len(w.retries) > 0 && !w.reportingRetries {
		retries := w.retries
		w.retries = nil
		w.reportingRetries = true
		w.unlockAndSend()
		for _, r := range retries {
			w.cluster.ReportRetry(r)
		}
		w.mu.Lock()
		w.reportingRetries = false
	}
}

// handle processes a completed request.
func (s *sink) handle(q *request) {
	w := s.w
	if q.resp != nil {
		q.assignResponses()
	}
	for _, b := range q.batches {
		p := b.p
		p.inflight--
		if b.abandoned {
			b.freeBuf()
			continue
		}
		if b.mayHaveFailedToAdd(q) {
			q.tx.reportFailedAdd()
		}
		b.handleResponse(q)
		b.response = nil
		retriesFirstWrite := !p.accepted && p.own == owned && !b.state.finished()
		if retriesFirstWrite && transport.IsDisruption(q.retry.Err) {
			p.queueOwn(p.topicID) // the outage may have cost the previous transaction its marker
		}
		if p.paused {
			q.retry.Backoff = max(q.retry.Backoff, p.pause)
		}
		p.queueFinished()
		if p.sink != nil && p.sink != s { // the new leader may send now
			p.sink.send()
		}
	}
	q.batches, q.resp = nil, nil // its partitions keep q
	if q.retry.Attempt > 0 {
		q.retry.Key = keyProduce
		q.retry.Node = s.node
		q.retry.MaybeSent = q.err == nil || q.maybeSent
		w.cluster.NoteRetry(q.retry) // under mu, or the Txn.Own queued above could miss the disruption
		w.retries = append(w.retries, q.retry)
	}
	stepEnded := q.endStep()
	if stepEnded {
		w.sendAll()
	}
}

// assignResponses gives each batch of the request its part of the response.
func (q *request) assignResponses() {
	for i := range q.resp.Topics {
		rt := &q.resp.Topics[i]
		t := q.tx.w.knownTopic(rt.Topic)
		if q.resp.Version >= 13 {
			t = q.topicByID(rt.TopicID)
		}
		if t == nil {
			continue
		}
		for j := range rt.Partitions {
			rp := &rt.Partitions[j]
			if rp.Partition < 0 || int(rp.Partition) >= len(t.partitions) {
				continue
			}
			p := t.partitions[rp.Partition]
			if p == nil || p.tx != q.tx {
				continue
			}
			for _, b := range p.batches {
				if b.req == q && b.state == batchSent {
					b.response = rp
				}
			}
		}
	}
}

// topicByID returns the topic in q that has this ID, or nil if there is none.
func (q *request) topicByID(id [16]byte) *topic {
	for rest := q.batches; len(rest) > 0; rest = rest[sameTopic(rest):] {
		if rest[0].p.topicID == id {
			return rest[0].p.topic
		}
	}
	return nil
}

// handleResponse accepts, retries or fails b after its request completes.
func (b *batch) handleResponse(q *request) {
	p := b.p
	switch {
	case q.err != nil:
		b.maybeSent = b.maybeSent || q.maybeSent
		b.mayArrive = b.mayArrive || q.maybeSent
		b.handleNoResponse(q.err, !q.maybeSent && transport.IsHandshakeError(q.err))
	case b.response == nil:
		b.maybeSent = b.maybeSent || q.maybeWritten()
		b.handleNoResponse(errPartitionOmitted, false)
	case b.response.ErrorCode == 0, b.response.ErrorCode == kerr.DuplicateSequenceNumber.Code:
		b.accepted()
		if b.mayArrive {
			p.tx.reportLateCopy(q.resp.Version)
		}
	default:
		b.maybeSent = b.maybeSent || mayHaveAppended(b.response.ErrorCode)
		p.tx.w.log.Log(kgo.LogLevelDebug, "a batch was not accepted",
			"topic", p.topic.name, "partition", p.id, "broker", q.sink.node, "err", responseError(b.response))
		b.handleRejection(q, b.response.ErrorCode)
	}
}

var errPartitionOmitted = errors.New("the broker's response does not include the partition")

// accepted handles a successful response. A duplicate counts as success: the broker has
// the batch from an attempt whose response was lost.
func (b *batch) accepted() {
	p, tx := b.p, b.p.tx
	b.state = batchAccepted
	b.baseOffset, b.appendMillis = b.response.BaseOffset, b.response.LogAppendTime
	if b.response.ErrorCode != 0 && b.baseOffset == 0 {
		b.baseOffset = -1 // the response for a duplicate may omit it
	}
	b.freeBuf()
	if !p.accepted && p.registration == registered {
		tx.news.unverified--
	}
	p.accepted = true
	p.written.Add(b.baseOffset, b.numRecords)
	p.fails = 0
	p.unknown = 0
	p.lastFailure = waitReason{}
	tx.txn.Advance(p.topic.name, p.topicID, p.id, int32(b.numRecords))
	tx.txn.Wrote(p.topic.name, p.id, b.baseOffset)
}

// handleNoResponse handles a request that completed without a response for b. The broker
// may be down, so the partition may have a new leader.
func (b *batch) handleNoResponse(err error, permanent bool) {
	if permanent || errors.Is(err, kgo.ErrClientClosed) || errors.Is(err, kerr.UnsupportedVersion) {
		b.failTransaction(err)
		return
	}
	mustPause := b.retry(err)
	if mustPause {
		b.p.fails++
		b.p.awaitMetadata(b.p.pauseAfterMetadata())
	}
}

// handleRejection handles a response with an error code.
func (b *batch) handleRejection(q *request, code int16) {
	p, w := b.p, b.p.tx.w
	err := responseError(b.response)
	switch class := transport.Classify(keyProduce, code); {
	case code == kerr.OutOfOrderSequenceNumber.Code && p.batches[0] != b:
		// An older batch was lost or rejected, and b arrived before it. Both are retried in
		// order.
		b.uncounted++
		b.retry(err)
	case b.canSift(code):
		b.sift(err)
	case isTooLarge(code):
		b.tooLarge()
	case class == transport.ClassRetriable:
		if code == kerr.ConcurrentTransactions.Code {
			b.uncounted++ // waiting for the previous transaction; kgo does not count that either
		}
		mustPause := b.retry(err)
		if mustPause {
			p.fails++
			q.backOff(p, w.retryAfter(p.fails, code))
		}
	case class == transport.ClassRefresh:
		leader := b.response.CurrentLeader
		hinted := leader.LeaderID >= 0 && leader.LeaderID != q.sink.node
		if hinted {
			w.cluster.LeaderHint(p.topic.name, p.id, leader.LeaderID, leader.LeaderEpoch)
		}
		mustPause := b.retry(err)
		if !mustPause {
			return
		}
		if hinted {
			p.findLeader()
		}
		if p.sink == q.sink && !p.paused {
			p.noLeader(err, true)
		}
	default:
		if bad := b.response.ErrorRecords; len(bad) > 0 {
			b.rejected = int(bad[0].RelativeOffset) + 1
		}
		b.failTransaction(err)
	}
}

// retry queues b to be resent ahead of all newer batches, or fails it if its transaction
// has ended or its retries are exhausted. It reports whether the caller must pause the
// partition: false if b has failed or the partition is already paused.
func (b *batch) retry(err error) bool {
	p, tx := b.p, b.p.tx
	b.retries++
	if p.batches[0] == b {
		p.recordFailure(err)
	}
	if tx.err != nil {
		b.fail(withLastAttempt(tx.err, err))
		return false
	}
	if int64(b.retries-b.uncounted) > tx.w.opts.RecordRetries {
		b.failTransaction(withLastAttempt(kgo.ErrRecordRetries, err))
		return false
	}
	if slices.ContainsFunc(b.recs, func(rec promisedRecord) bool { return rec.src.closed }) {
		b.failTransaction(withLastAttempt(closedBefore("accepted"), err))
		return false
	}
	if b.retries > b.req.retry.Attempt {
		b.req.retry.Attempt = b.retries
		b.req.retry.Err = err
	}
	b.state = batchReady
	b.req = nil
	if p.sink != nil {
		p.sink.add(p)
	}
	return !p.paused
}

// failTransaction fails b and its transaction.
func (b *batch) failTransaction(err error) {
	err = b.p.topic.rejectionError(b.p.errorf(err))
	b.fail(err)
	b.p.tx.fail(err, b.maybeSent)
}

// tooLarge handles a batch that is too large for the broker. It is split in half and
// retried, unless it has only one record.
func (b *batch) tooLarge() {
	switch tx := b.p.tx; {
	case b.numRecords == 1:
		b.failTransaction(b.tooLargeError())
	case tx.err != nil: // the error does not wrap MESSAGE_TOO_LARGE, because each of the records may fit
		b.fail(fmt.Errorf("%w; its batch was too large, and was not split", tx.err))
	default:
		b.divide(b.numRecords / 2)
	}
}

func (b *batch) tooLargeError() error {
	return &TooLargeError{Topic: b.p.topic.name, Size: toInt32(headerLen + b.sentLen)}
}

// responseError returns the error in a partition's response, with the broker's messages.
func responseError(a *kmsg.ProduceResponseTopicPartition) error {
	err := kerr.ErrorForCode(a.ErrorCode)
	if a.ErrorMessage != nil && *a.ErrorMessage != "" {
		err = fmt.Errorf("%w: %s", err, *a.ErrorMessage)
	}
	for i := range a.ErrorRecords {
		if m := a.ErrorRecords[i].ErrorMessage; m != nil {
			return fmt.Errorf("%w (record %d of the batch: %s)", err, a.ErrorRecords[i].RelativeOffset, *m)
		}
	}
	return err
}

// mayHaveAppended reports whether a leader that responds with this error may still have
// appended the batch. A transaction that fails after that is not safe to forget: a late
// copy of the batch could become part of the next one. The retry table lists
// the codes.
func mayHaveAppended(code int16) bool { return transport.MaybeApplied(keyProduce, code) }

// retryAfter returns the backoff before a batch is retried on the same broker, given the
// number of consecutive failures.
func (w *Writer) retryAfter(fails int, code int16) time.Duration {
	var first, limit time.Duration
	switch code {
	case kerr.ConcurrentTransactions.Code:
		// The previous transaction's markers are being written.
		first, limit = 500*time.Microsecond, 20*time.Millisecond
	case kerr.NotEnoughReplicas.Code:
		// Also returned while the broker adds a partition to the transaction.
		first, limit = 5*time.Millisecond, w.backoff(fails)
	default:
		first, limit = 50*time.Millisecond, w.backoff(fails)
	}
	const maxDoublings = 10 // even if kgo.RetryBackoffFn allows a longer pause
	return wait.Doubling(first, limit).After(min(fails, maxDoublings+1))
}
