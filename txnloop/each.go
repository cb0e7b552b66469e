package txnloop

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Each returns a handler that calls handle for each record in turn. It stops at the
// first error, and returns a [*RecordError], by which the loop knows which record fails.
//
// handle's context has the call's deadline and cancellation, and also the values of r.Context, where a
// hook such as kotel's puts the record's trace.
//
// Passing the result directly to [New], rather than wrapping it in another handler, has two benefits:
//
//   - Slow work is committed in parts. After a second, or a quarter of [HandlerTimeout] if that is
//     less, the call returns and leaves its remaining records to the next call. So slow records need
//     no lower [MaxRecords], and delay neither a rebalance nor a shutdown. The call also returns
//     once the values that it has set in a state.Table take a quarter of [MaxBufferedBytes].
//   - A failure does not undo earlier records. If the sixth record fails, the first five are
//     committed. The loop drops only what handle produced or rejected for the sixth.
//
// If you wrap the result, all six records are retried, because the wrapper may have rolled back their
// effects. The same happens if the call has already begun its transaction, through [Tx.Enlist] or very
// large output.
func Each(handle func(ctx context.Context, tx *Tx, r *kgo.Record) error) Handler {
	if handle == nil {
		return nil
	}
	return each(handle).call
}

// each is the function that was passed to Each. Its method call is the handler, so that mayLeave can recognize that.
type each func(ctx context.Context, tx *Tx, r *kgo.Record) error

// mayLeave reports whether a handler may leave records for the next call, which it may if Each or loopcall.MayLeave
// has created it. A handler that only wraps such a handler may have done something for all its records, and must not
// get some of them again.
func mayLeave(h Handler) bool {
	isEach := kgocompat.SameCode(h, each(nil).call)
	return isEach || isLinked(h)
}

// isLinked reports whether loopcall.MayLeave has created the handler, as it does for the inbox. Such a handler is called
// linked, because it also uses the loop through package loopcall.
func isLinked(h Handler) bool {
	return kgocompat.SameCode(h, loopcall.MayLeave[Tx](nil, nil))
}

// timeLimit returns for how long a handler that may leave records begins new ones in a call.
func (c *config) timeLimit() time.Duration { return min(scheduler.SlowCall, c.handlerTimeout/4) }

func (handle each) call(ctx context.Context, tx *Tx, records []*kgo.Record) error {
	began := time.Now()
	limit := tx.takeTimeLimit() // 0 if this handler is wrapped in another
	for i, r := range records {
		mayEnd := i > 0 && limit > 0
		mustEnd := mayEnd && (time.Since(began) > limit || ctx.Err() != nil || tx.hasWrittenEnough())
		isTakenBack := !mustEnd && limit > 0 && !tx.tail.Begin(i)
		if mustEnd || isTakenBack {
			tx.leave(len(records) - i)
			break
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		topic, partition, offset := r.Topic, r.Partition, r.Offset // handle may change them
		err := handle(contextOf(ctx, r), tx, r)
		if err == nil && limit > 0 {
			err = tx.keep(i + 1)
		}
		if err != nil {
			return &RecordError{Topic: topic, Partition: partition, Offset: offset, Err: err}
		}
	}
	return nil
}

// progress is the part of a call that is committed even if a later record fails.
type progress struct {
	records int   // how many records at the start of the input have succeeded
	output  int   // how many of the held output records belong to them
	bytes   int64 // the size of that output
}

// keep records that the first n records have succeeded. If their output cannot be written, it returns an error instead.
func (t *Tx) keep(n int) error {
	if err := t.checkOutput(); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.kept = progress{records: n, output: len(t.held), bytes: t.heldBytes}
	return nil
}

// canCommitKept reports whether a call that has failed can still commit the records that Each has kept. Once the call
// has joined the transaction, what it has written for the failing record cannot be taken back. The call has ended.
func (t *Tx) canCommitKept() bool {
	return t.kept.records > 0 && t.txn != nil && !t.txn.joined
}

// hasWrittenEnough reports whether the values that the call has written to its table take all of its room.
func (t *Tx) hasWrittenEnough() bool {
	return t.writes != nil && t.writes.Size() >= t.maxWrites
}

// takeTimeLimit returns after how long the handler may leave its remaining records, or 0 if it may not. Only the first
// caller gets the limit, so an Each inside another gets 0.
func (t *Tx) takeTimeLimit() (limit time.Duration) {
	if t == nil {
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	limit = t.timeLimit
	t.timeLimit = 0
	return limit
}

// leave leaves the last n records for the next call.
func (t *Tx) leave(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running {
		t.leftRecords = n
	}
}
