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
	w := p.tx.w
	switch b := p.batches[0]; {
	case p.lastFailure.err != nil:
		return p.lastFailure
	case b.state == batchSent:
		node := b.req.sink.node
		return waitReason{cmp.Or[error](w.cluster.Throttled(node), noResponseError(node)), b.req.since}
	case p.own == owning, !p.accepted && p.tx.news.step == stepRegistering:
		obstacle := w.cluster.CoordinatorObstacle(w.transactionalID)
		if obstacle == nil {
			return waitReason{errNotAdded, b.since}
		}
		// The obstacle is not wrapped, because its error code would classify the caller's error.
		return waitReason{fmt.Errorf("%w: %s", errNotAdded, obstacle.Error()), b.since}
	}
	return waitReason{}
}

// waitReason returns why the records that wait for t's metadata do so. There must be some.
func (t *topic) waitReason(w *Writer) waitReason {
	return waitReason{cmp.Or(w.cluster.Unreachable(), t.waitErr, errNoMetadata), t.waiting[0].since}
}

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
			oldest = t.waitReason(tx.w)
			oldest.err = t.errorf(oldest.err)
		}
	}
	return oldest
}

// Unwritten returns the partitions that have records without a result, and why each of them waits. A reason is nil if it
// is unknown. Records that wait for their topic's metadata are listed under the index -1. oldest is the reason for the
// longest of these waits.
func (w *Writer) Unwritten() (reasons map[coordinator.Partition]error, oldest error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	reasons = make(map[coordinator.Partition]error)
	if w.tx == nil {
		return reasons, nil
	}
	for _, p := range w.tx.partitions {
		if len(p.batches) > 0 {
			reasons[p.key()] = p.waitReason().err
		}
	}
	for _, t := range w.topics {
		if t.waitingTx == w.tx {
			reasons[coordinator.Partition{Topic: t.name, Index: -1}] = t.waitReason(w).err
		}
	}
	return reasons, w.tx.waitReason().err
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
