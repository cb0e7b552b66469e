package writer

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// waitReason is why records have not been written yet, as far as is known.
type waitReason struct {
	err   error // nil if nothing is known
	since time.Time
}

var errNotAdded = errors.New("the partition is not in the transaction yet")

// noResponseError identifies a broker that has not responded to a request yet.
type noResponseError int32

func (e noResponseError) Error() string {
	return fmt.Sprintf("no response from broker %d yet", int32(e))
}

// recordFailure records why p's oldest batch must be retried or cannot be sent.
func (p *partition) recordFailure(err error) {
	if p.lastFailure.err == nil {
		p.lastFailure.since = time.Now()
	}
	p.lastFailure.err = err
}

// waitReason returns why p's oldest batch has not been written.
func (p *partition) waitReason() waitReason {
	if len(p.batches) == 0 {
		return waitReason{}
	}
	switch b := p.batches[0]; {
	case p.lastFailure.err != nil:
		return p.lastFailure
	case b.state == batchSent:
		return waitReason{noResponseError(b.req.sink.node), b.req.since}
	case p.own == owning, !p.accepted && p.tx.news.step == stepRegistering:
		return waitReason{errNotAdded, b.since}
	}
	return waitReason{}
}

var errMetadataPending = errors.New("no broker has responded to the Metadata request for the topic yet")

// waitReason returns the reason for the transaction's longest wait.
func (tx *transaction) waitReason() waitReason {
	var oldest waitReason
	var oldestPartition *partition
	for _, p := range tx.partitions {
		reason := p.waitReason()
		if reason.err == nil {
			continue
		}
		if oldestPartition == nil || reason.since.Before(oldest.since) {
			oldest = reason
			oldestPartition = p
		}
	}
	if oldestPartition != nil {
		oldest.err = oldestPartition.errorf(oldest.err)
	}
	for _, t := range tx.w.topics {
		if t.waitingTx == tx && (oldest.err == nil || t.waiting[0].since.Before(oldest.since)) {
			oldest = waitReason{t.errorf(cmp.Or(t.waitErr, errMetadataPending)), t.waiting[0].since}
		}
	}
	return oldest
}

// Unwritten returns the partitions that have records without a result, and why the oldest of those records waits.
// reason is nil if that is unknown.
func (w *Writer) Unwritten() (partitions []coordinator.Partition, reason error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tx == nil {
		return nil, nil
	}
	for _, p := range w.tx.partitions {
		if len(p.batches) > 0 {
			partitions = append(partitions, p.key())
		}
	}
	return partitions, w.tx.waitReason().err
}

// logWait logs when records have been waiting for a long time, and when that wait ends.
func (tx *transaction) logWait(now time.Time) {
	if now.Sub(tx.began) < transport.LongWait {
		return
	}
	reason := tx.waitReason()
	if reason.err == nil || now.Sub(reason.since) < transport.LongWait {
		tx.logWaitOver()
		return
	}
	if tx.waitLog == nil {
		l := transport.NewWaitLogSince(tx.w.log, "records to be written", reason.since)
		tx.waitLog = &l
	}
	tx.waitLog.Failed(reason.err, "transactional_id", tx.w.transactionalID, "records", tx.unfinished)
}

func (tx *transaction) logWaitOver() {
	if tx.waitLog != nil {
		tx.waitLog.Over()
		tx.waitLog = nil
	}
}
