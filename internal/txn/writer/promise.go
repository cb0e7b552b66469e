package writer

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// batchPromise holds the promises of some records and their result. It may also report a
// failure to the session, which therefore sees the failure before later promises run.
type batchPromise struct {
	tx   *transaction // nil if the records were rejected before they joined one
	recs []promisedRecord
	one  [1]promisedRecord // backing array of recs for a single record

	err       error // nil if the records were written
	maybeSent bool  // despite err, a broker may have them
	failsTx   bool  // err fails the transaction
	rejected  int   // 1-based position of the record that caused err, or 0

	baseOffset   int64 // the offset of the first record; -1 if it is unknown
	appendMillis int64 // -1 if the records keep their timestamps
	attrs        kgo.RecordAttrs
	written      *writtenBatch // for HookProduceBatchWritten; nil if there is none
}

// writtenBatch holds the arguments of HookProduceBatchWritten.
type writtenBatch struct {
	node      int32
	topic     string
	partition int32
	metrics   kgo.ProduceBatchMetrics
}

// queuePromises queues bp to run after all promises that are already queued.
func (w *Writer) queuePromises(bp *batchPromise) {
	w.space.promisesDue += int64(len(bp.recs))
	w.promises = append(w.promises, bp)
	if !w.runningPromises {
		w.runningPromises = true
		go w.runPromises()
		w.watchDeadlines() // for logBlockedPromise
	}
}

// queueFailure queues the promise of one record to run with err.
func (w *Writer) queueFailure(tx *transaction, rec promisedRecord, err error) {
	bp := &batchPromise{tx: tx, one: [1]promisedRecord{rec}, err: err, baseOffset: -1, appendMillis: -1}
	bp.recs = bp.one[:]
	w.queuePromises(bp)
}

// runPromises runs promises, one at a time, until none is queued. No other goroutine
// does so.
func (w *Writer) runPromises() {
	var queue []*batchPromise
	w.mu.Lock()
	for {
		queue, w.promises = w.promises, queue[:0]
		if len(queue) == 0 {
			w.runningPromises = false
			w.mu.Unlock()
			return
		}
		w.mu.Unlock()
		for i, bp := range queue {
			w.runBatchPromise(bp)
			queue[i] = nil
		}
		w.mu.Lock()
	}
}

// stillRuns reports whether the promise that was running, or about to run, when
// promisesBegun had this value is still running.
func (w *Writer) stillRuns(promise uint64) bool {
	return w.runningPromises && promise == w.promisesBegun.Load()
}

// runBatchPromise runs the promises of bp. mu is not held.
func (w *Writer) runBatchPromise(bp *batchPromise) {
	if bp.failsTx {
		bp.tx.txn.Fail(w.produceError(bp.err, bp.maybeSent))
	}
	if bp.written != nil {
		w.hooks.batchWritten(bp.written, w.cluster.BrokerMetadata(bp.written.node))
	}
	var err, others error // others is for the records that failed because of the rejected one
	if bp.err != nil && len(bp.recs) > 0 {
		err = w.produceError(bp.err, bp.maybeSent)
		others = err
		if bp.rejected > 0 {
			others = w.produceError(&droppedError{"rejected with the rest of its batch: ", bp.err}, bp.maybeSent)
		}
	}
	for i := range bp.recs {
		err := err
		if i != bp.rejected-1 {
			err = others
		}
		bp.setResult(i)
		rec := &bp.recs[i]
		if bp.tx != nil {
			w.hooks.txnRecord(rec.r)
		}
		w.hooks.unbuffered(rec.r, err)
		w.promisesBegun.Add(1)
		rec.promise(rec.r, err)
	}
	w.finishPromises(bp)
}

// setResult sets the fields of a record that say where it was written, if it was.
func (bp *batchPromise) setResult(i int) {
	r := bp.recs[i].r
	r.LeaderEpoch = -1 // not part of a Produce response
	if bp.err != nil {
		r.Offset = -1
		r.ProducerID = -1
		r.ProducerEpoch = -1
		return
	}
	r.Offset = -1
	if bp.baseOffset >= 0 {
		r.Offset = bp.baseOffset + int64(i)
	}
	if bp.appendMillis >= 0 {
		r.Timestamp = time.UnixMilli(bp.appendMillis)
	}
	r.ProducerID = bp.tx.id
	r.ProducerEpoch = bp.tx.epoch
	r.Attrs = bp.attrs
}

// finishPromises records that the promises have returned, and wakes the calls waiting for
// them.
func (w *Writer) finishPromises(bp *batchPromise) {
	for recs := bp.recs; len(recs) > 0; {
		src := recs[0].src
		n := 0
		bytes := int64(0)
		for ; n < len(recs) && recs[n].src == src; n++ {
			bytes += recs[n].size
		}
		src.records.Add(-int64(n))
		src.bytes.Add(-bytes)
		recs = recs[n:]
	}
	n := int64(len(bp.recs))
	records.put(bp.recs)
	w.mu.Lock()
	w.space.promisesDue -= n
	w.unfinished -= n
	if bp.tx != nil {
		bp.tx.unfinished -= n
	}
	w.admitWaiters()
	if w.promisesCaughtUp != nil && !w.tooManyPromises() {
		close(w.promisesCaughtUp)
		w.promisesCaughtUp = nil
	}
	w.wakePromiseWaiters()
	w.unlockAndSend()
	for _, done := range w.finishedSyncs {
		close(done)
	}
	w.finishedSyncs = w.finishedSyncs[:0]
}

// produceError returns the error that users get for err. mu is not needed.
func (w *Writer) produceError(err error, maybeSent bool) error {
	var e *txnsession.Error
	if !maybeSent && errors.As(err, &e) {
		if err == error(e) { //nolint:errorlint // only the outermost error
			return err
		}
		own := *e // it has more detail about the state than a new error would
		own.Op = "produce"
		own.Err = err
		return &own
	}
	if errors.As(w.session.Err(), &e) && txnsession.IsFatal(e) && errors.Is(e.Err, err) {
		fence := *e // the session has determined whether err means that it was fenced
		fence.State = w.session.State()
		fence.MaybeSent = maybeSent
		fence.Err = err
		return &fence
	}
	return &txnsession.Error{
		Op: "produce", TransactionalID: w.transactionalID, State: w.session.State(),
		MaybeSent: maybeSent, Err: err,
	}
}

// unlockAndSlowDown releases mu after a record was rejected, and then waits while too
// many promises are queued. Otherwise a loop of rejected calls would grow the queue
// without bound. A non-blocking call waits for at most promiseGrace, and a call that may
// come from the running promise does not wait for that promise.
func (w *Writer) unlockAndSlowDown(ctx context.Context, block bool) {
	if !w.tooManyPromises() {
		w.unlockAndSend()
		return
	}
	if w.promisesCaughtUp == nil {
		w.promisesCaughtUp = make(chan struct{})
	}
	caughtUp := w.promisesCaughtUp
	promise := w.promisesBegun.Load()
	block = block && !w.flushesManually()
	w.unlockAndSend()
	grace := time.NewTimer(promiseGrace)
	defer grace.Stop()
	for {
		select {
		case <-caughtUp:
			return
		case <-ctx.Done():
			return
		case <-grace.C:
		}
		if !block {
			return
		}
		w.mu.Lock()
		stillRuns := w.stillRuns(promise)
		w.mu.Unlock()
		if stillRuns {
			return
		}
		grace.Reset(promiseGrace)
	}
}
