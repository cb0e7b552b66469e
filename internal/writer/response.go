package writer

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

const keyProduce = 0

// answered is called by the lane when q has ended, with an answer or an error. Requests
// may end in any order; they are handled in the order in which they were sent.
func (s *sink) answered(q *request, resp kmsg.Response, maybeSent bool, err error) {
	w := s.w
	w.mu.Lock()
	defer w.unlockAndSend()
	q.answered, q.maybeSent, q.err = true, maybeSent && q.maybeWritten(), err
	if err == nil {
		var ok bool
		if q.resp, ok = resp.(*kmsg.ProduceResponse); !ok {
			q.maybeSent, q.err = true, fmt.Errorf("a Produce request was answered with %T", resp)
		}
	}
	if s.encoding == q {
		s.encoding = nil
	}
	for len(s.inflight) > 0 && s.inflight[0].answered {
		q := s.inflight[0]
		s.inflight = slices.Delete(s.inflight, 0, 1)
		s.handle(q)
	}
	s.send()
}

// handle works off a request that has ended.
func (s *sink) handle(q *request) {
	w := s.w
	if q.resp != nil {
		q.assignAnswers()
	}
	newPartitionsWaited := q.endAdding()
	for _, b := range q.batches {
		p := b.p
		p.inflight--
		if b.abandoned {
			b.freeBuf()
			continue
		}
		b.handleAnswer(q)
		b.answer = nil
		if p.paused {
			q.retry.Backoff = max(q.retry.Backoff, p.pause)
		}
		p.queueFinished()
		if p.sink != nil && p.sink != s { // the new leader may send now
			p.sink.send()
		}
	}
	q.batches, q.resp = nil, nil // the runtime may keep the stopped addTimer, and with it q
	if q.retry.Attempt > 0 {
		q.retry.Key, q.retry.Node, q.retry.MaybeSent = keyProduce, s.node, q.err == nil || q.maybeSent
		w.retries = append(w.retries, q.retry)
	}
	if newPartitionsWaited {
		w.sendAll()
	}
}

// assignAnswers gives each batch of the request its part of the answer.
func (q *request) assignAnswers() {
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
					b.answer = rp
				}
			}
		}
	}
}

func (q *request) topicByID(id [16]byte) *topic {
	for rest := q.batches; len(rest) > 0; rest = rest[sameTopic(rest):] {
		if rest[0].p.topicID == id {
			return rest[0].p.topic
		}
	}
	return nil
}

// handleAnswer decides what becomes of b when its request has ended.
func (b *batch) handleAnswer(q *request) {
	p := b.p
	switch {
	case q.err != nil:
		b.maybeSent = b.maybeSent || q.maybeSent
		b.unanswered(q.err, !q.maybeSent && transport.IsHandshakeError(q.err))
	case b.answer == nil:
		b.maybeSent = b.maybeSent || q.maybeWritten()
		b.unanswered(errNoAnswer, false)
	case b.answer.ErrorCode == 0, b.answer.ErrorCode == kerr.DuplicateSequenceNumber.Code:
		b.accepted()
	default:
		b.maybeSent = b.maybeSent || mayHaveAppended(b.answer.ErrorCode)
		p.tx.w.log.Log(kgo.LogLevelDebug, "a batch was not accepted",
			"topic", p.topic.name, "partition", p.id, "broker", q.sink.node, "err", answerError(b.answer))
		b.refused(q, b.answer.ErrorCode)
	}
}

var errNoAnswer = errors.New("the broker's answer does not include the partition")

// accepted handles an answer of success. A duplicate is one: the broker has the batch
// from an attempt whose answer was lost.
func (b *batch) accepted() {
	p, tx := b.p, b.p.tx
	b.state = batchAccepted
	b.baseOffset, b.appendMillis = b.answer.BaseOffset, b.answer.LogAppendTime
	if b.answer.ErrorCode != 0 && b.baseOffset == 0 {
		b.baseOffset = -1 // of a duplicate, it may be missing
	}
	b.freeBuf()
	p.accepted, p.fails, p.unknown, p.lastFailure = true, 0, 0, waitReason{}
	tx.txn.Advance(p.topic.name, p.topicID, p.id, int32(b.numRecords))
	if !tx.wrote && b.baseOffset >= 0 {
		tx.wrote = true
		tx.txn.Wrote(p.topic.name, p.id, b.baseOffset)
	}
}

// unanswered handles a request that ended without an answer for b. The broker may be
// gone, so that another one leads the partition.
func (b *batch) unanswered(err error, permanent bool) {
	if permanent || errors.Is(err, kgo.ErrClientClosed) || errors.Is(err, kerr.UnsupportedVersion) {
		b.failTransaction(err)
		return
	}
	if b.retry(err) {
		b.p.fails++
		b.p.awaitMetadata(b.p.pauseAfterMetadata())
	}
}

// refused handles an answer with an error.
func (b *batch) refused(q *request, code int16) {
	p, w := b.p, b.p.tx.w
	err := answerError(b.answer)
	switch class := transport.Classify(keyProduce, code); {
	case code == kerr.OutOfOrderSequenceNumber.Code && p.batches[0] != b:
		// An older batch was lost or refused, and b arrived before it. Both are sent
		// again, in order.
		b.uncounted++
		b.retry(err)
	case code == kerr.MessageTooLarge.Code, code == kerr.RecordListTooLarge.Code:
		b.tooLarge()
	case class == transport.ClassRetriable:
		if code == kerr.ConcurrentTransactions.Code {
			b.uncounted++ // it waits for the last transaction; kgo does not count that either
		}
		if b.retry(err) {
			p.fails++
			q.backOff(p, w.retryAfter(p.fails, code))
		}
	case class == transport.ClassRefresh:
		leader := b.answer.CurrentLeader
		hinted := leader.LeaderID >= 0 && leader.LeaderID != q.sink.node
		if hinted {
			w.cluster.LeaderHint(p.topic.name, p.id, leader.LeaderID, leader.LeaderEpoch)
		}
		if !b.retry(err) {
			return
		}
		if hinted {
			p.findLeader()
		}
		if p.sink == q.sink && !p.paused {
			p.noLeader(err, true)
		}
	default:
		if bad := b.answer.ErrorRecords; len(bad) > 0 {
			b.rejected = int(bad[0].RelativeOffset) + 1
		}
		b.failTransaction(err)
	}
}

// retry has b sent again, before all newer batches, or fails it if its transaction or
// its retries have ended. It returns true if the caller has to pause the partition,
// which is not so if b has failed or the partition is paused already.
func (b *batch) retry(err error) bool {
	p, tx := b.p, b.p.tx
	b.retries++
	if p.batches[0] == b {
		p.noteFailure(err)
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
		b.req.retry.Attempt, b.req.retry.Err = b.retries, err
	}
	b.state, b.req = batchReady, nil
	if p.sink != nil {
		p.sink.add(p)
	}
	return !p.paused
}

// failTransaction ends b without success, and with it the transaction.
func (b *batch) failTransaction(err error) {
	err = b.p.topic.refused(b.p.errorf(err))
	b.fail(err)
	b.p.tx.fail(err, b.maybeSent)
}

// tooLarge handles a batch that is too large for the broker. It is sent again in two
// halves, unless it has only one record.
func (b *batch) tooLarge() {
	p, tx := b.p, b.p.tx
	if b.numRecords == 1 {
		b.failTransaction(&TooLargeError{Topic: p.topic.name, Size: toInt32(headerLen + b.sentLen)})
		return
	}
	if tx.err != nil {
		b.fail(withLastAttempt(tx.err, kerr.MessageTooLarge))
		return
	}
	i := slices.Index(p.batches, b)
	first, second := b.split()
	p.batches = slices.Replace(p.batches, i, i+1, first, second)
	tx.w.finish(first)
	tx.w.finish(second)
	if p.sink != nil {
		p.sink.add(p)
	}
}

// answerError returns the error of an answer, with what the broker says about it.
func answerError(a *kmsg.ProduceResponseTopicPartition) error {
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

// mayHaveAppended reports whether a leader that answers with this error may have appended the
// batch all the same. A transaction that fails after that is not safe to forget: a late copy
// of the batch could become part of the next one. docs/retries.md has the codes.
func mayHaveAppended(code int16) bool { return transport.MaybeApplied(keyProduce, code) }

// retryAfter returns how long to wait before a batch is sent to the same broker again,
// after this many failures in a row.
func (w *Writer) retryAfter(fails int, code int16) time.Duration {
	var first, limit time.Duration
	switch code {
	case kerr.ConcurrentTransactions.Code:
		// The markers of the last transaction are being written.
		first, limit = 500*time.Microsecond, 20*time.Millisecond
	case kerr.NotEnoughReplicas.Code:
		// Also the answer while the broker adds a partition to the transaction.
		first, limit = 5*time.Millisecond, w.backoff(fails)
	default:
		first, limit = 50*time.Millisecond, w.backoff(fails)
	}
	return min(first<<min(fails-1, 10), limit)
}
