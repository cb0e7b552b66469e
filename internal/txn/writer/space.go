package writer

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// bufferSpace is the buffer that MaxBufferedRecords and MaxBufferedBytes limit.
//
// A record occupies space until it has a result. In kgo it does so until its promise has
// returned, so a promise that calls Produce on a full buffer deadlocks. Slow promises
// must still apply backpressure to Produce, or completed records would accumulate without
// bound. So their number is limited too, with an exception for a call that may come from
// the running promise: see admitDespitePromise.
type bufferSpace struct {
	records, bytes int64     // the number and size of the records without a result
	promisesDue    int64     // completed or rejected records whose promise has not returned
	waiters        []*waiter // first come, first served
}

// promiseGrace is how long a call waits for the promise that was running when it began.
const promiseGrace = 50 * time.Millisecond

// waiter is a call of Produce that waits for space. admitted or err is set before
// done is closed.
type waiter struct {
	tx       *transaction
	rec      promisedRecord
	promise  uint64 // the value of Writer.promisesBegun when the call began
	done     chan struct{}
	admitted bool
	err      error
}

// fits reports whether there is space for a record of this size.
func (w *Writer) fits(size int64) bool {
	return w.space.records < w.opts.MaxBufferedRecords &&
		(w.opts.MaxBufferedBytes == 0 || w.space.bytes+size <= w.opts.MaxBufferedBytes)
}

// tooManyPromises reports whether Produce has to wait for promises to return.
func (w *Writer) tooManyPromises() bool { return w.space.promisesDue >= w.opts.MaxBufferedRecords }

// takeSpace takes space for a record. If it has to wait, mu is released meanwhile, and
// the transaction may have ended when takeSpace returns.
func (w *Writer) takeSpace(ctx context.Context, tx *transaction, rec *promisedRecord, block bool) error {
	if rec.src.o.NeverWaits || len(w.space.waiters) == 0 && !w.tooManyPromises() && w.fits(rec.size) {
		w.space.records++
		w.space.bytes += rec.size
		return nil
	}
	if !block || w.flushesManually() {
		return kgo.ErrMaxBuffered
	}
	wt := &waiter{tx: tx, rec: *rec, promise: w.promisesBegun.Load(), done: make(chan struct{})}
	w.space.waiters = append(w.space.waiters, wt)
	w.waitingProduces++
	w.endGathering()
	w.sendAll() // otherwise lingering batches would hold their space until the linger expires
	w.unlockAndSend()
	w.awaitSpace(ctx, wt)
	w.mu.Lock()
	w.waitingProduces--
	if wt.admitted || wt.err != nil {
		return wt.err
	}
	w.removeWaiter(slices.Index(w.space.waiters, wt))
	return fmt.Errorf("waiting for buffer space: %w", withWaitReason(contextError(ctx), tx.waitReason()))
}

// awaitSpace returns when wt or ctx is done. mu is not held.
func (w *Writer) awaitSpace(ctx context.Context, wt *waiter) {
	grace := time.NewTimer(promiseGrace)
	defer grace.Stop()
	for {
		select {
		case <-wt.done:
			return
		case <-ctx.Done():
			return
		case <-grace.C:
			w.mu.Lock()
			w.admitDespitePromise(wt)
			w.unlockAndSend()
			grace.Reset(promiseGrace)
		}
	}
}

// freeSpace releases the space of records that were written or have failed.
func (w *Writer) freeSpace(recs []promisedRecord) {
	w.space.records -= int64(len(recs))
	for i := range recs {
		w.space.bytes -= recs[i].size
	}
	w.admitWaiters()
}

// admitWaiters gives space to the waiting calls, oldest first, until one has to keep waiting.
func (w *Writer) admitWaiters() {
	for len(w.space.waiters) > 0 && !w.tooManyPromises() && w.fits(w.space.waiters[0].rec.size) {
		w.admitWaiter(0)
	}
}

// admitDespitePromise admits wt if there is space and the promise that was running when
// the call began is still running. That promise may be the caller, so waiting for it
// could deadlock.
func (w *Writer) admitDespitePromise(wt *waiter) {
	i := slices.Index(w.space.waiters, wt)
	if i >= 0 && w.stillRuns(wt.promise) && w.tooManyPromises() && w.fits(wt.rec.size) {
		w.admitWaiter(i)
	}
}

func (w *Writer) admitWaiter(i int) {
	wt := w.space.waiters[i]
	w.space.records++
	w.space.bytes += wt.rec.size
	wt.admitted = true
	w.removeWaiter(i)
}

// removeWaiter wakes the waiter at index i and removes it from the queue.
func (w *Writer) removeWaiter(i int) {
	close(w.space.waiters[i].done)
	w.space.waiters = slices.Delete(w.space.waiters, i, i+1)
}

// rejectWaiters fails the calls that wait for space for records of tx.
func (w *Writer) rejectWaiters(tx *transaction, err error) {
	w.space.waiters = slices.DeleteFunc(w.space.waiters, func(wt *waiter) bool {
		if wt.tx != tx {
			return false
		}
		wt.err = err
		close(wt.done)
		return true
	})
}
