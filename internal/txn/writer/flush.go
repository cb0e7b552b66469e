package writer

import (
	"context"
	"slices"
)

// promiseWaiter is a call that waits until all promises have returned: those of a
// transaction, of a source, or of the whole writer if neither is set.
type promiseWaiter struct {
	tx   *transaction
	src  *Source
	done chan struct{}
}

// Flush sends everything that is buffered in the writer, and waits until all promises
// have returned or ctx is done.
func (s *Source) Flush(ctx context.Context) error { return s.w.flush(ctx, &promiseWaiter{}) }

// flush sends everything that is buffered, and waits for the promises of pw.
func (w *Writer) flush(ctx context.Context, pw *promiseWaiter) error {
	w.mu.Lock()
	w.flushes++
	w.endGathering()
	w.sendAll()
	w.unlockAndSend()
	defer func() {
		w.mu.Lock()
		w.flushes--
		w.mu.Unlock()
	}()
	return w.awaitPromises(ctx, pw)
}

// awaitPromises waits until the promises of pw have returned or ctx is done.
func (w *Writer) awaitPromises(ctx context.Context, pw *promiseWaiter) error {
	pw.done = make(chan struct{})
	w.mu.Lock()
	w.promiseWaiters = append(w.promiseWaiters, pw)
	w.wakePromiseWaiters()
	w.mu.Unlock()
	select {
	case <-pw.done:
		return nil
	case <-ctx.Done():
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	i := slices.Index(w.promiseWaiters, pw)
	if i < 0 {
		return nil // the promises returned at the same moment
	}
	w.promiseWaiters = slices.Delete(w.promiseWaiters, i, i+1)
	tx := pw.tx
	if tx == nil {
		tx = w.tx
	}
	if tx == nil {
		return contextError(ctx)
	}
	return withWaitReason(contextError(ctx), tx.waitReason())
}

// wakePromiseWaiters wakes the waiters whose promises have all returned.
func (w *Writer) wakePromiseWaiters() {
	w.promiseWaiters = slices.DeleteFunc(w.promiseWaiters, func(pw *promiseWaiter) bool {
		unfinished := w.unfinished
		switch {
		case pw.tx != nil:
			unfinished = pw.tx.unfinished
		case pw.src != nil:
			unfinished = pw.src.records.Load()
		}
		if unfinished > 0 {
			return false
		}
		close(pw.done)
		return true
	})
}
