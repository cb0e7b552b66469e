package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// fails reports whether the worker's own code now fails in the named way, as that of a correct program may.
func (w *worker) fails(habit string, oneIn int) bool {
	return !w.isCareful && w.sometimes(habit, oneIn)
}

// handleBatch is the body of the worker's loop.
func (w *worker) handleBatch(ds []*delivery) {
	if len(ds) == 0 {
		return
	}
	err := w.bill(ds)
	w.checkPoolRuns(w.pool)
	w.checkConsumerErr(nil)
	hasCause := w.hasFaults || isFunctionsOwn(err) || errors.Is(err, context.Canceled)
	if err != nil && !hasCause {
		w.Errorf("failure without a cause: the transaction of %v: %v", ds, err)
	}
	if w.seen.note("a worker rewinds after an error", err != nil) {
		w.rewindAndBackOff(ds)
	} else {
		w.mayRewind("rewind after a success", ds)
	}
	w.stale = append(w.stale, ds)
}

func (w *worker) rewindAndBackOff(ds []*delivery) {
	if w.suffers("pause the topic during a rewind", 8) {
		w.disruptFor(lockDuration) // the releases may wait for a fetch
		w.consumer.PauseFetchTopics(ordersTopic)
		defer w.consumer.ResumeFetchTopics(ordersTopic)
	}
	w.rewind(ds)
	w.think()
}

// bill runs the transaction of a batch, and returns the error of Do or Prepare.
func (w *worker) bill(ds []*delivery) error {
	if len(w.stale) > 0 {
		w.mayRewind("rewind a stale batch", pick(w.dice, w.stale...))
	}
	w.mayDisrupt()
	ctx, cancel := context.WithTimeout(w.life, w.drawDeadline())
	defer cancel()
	work := func(ctx context.Context, s *txnsession.Session) error { return w.writeBills(ctx, s, ds, cancel) }
	err := catch(func() error {
		if w.group.handsOff && w.oneIn(2) {
			return w.handOff(ctx, ds, work)
		}
		err := w.pool.Do(ctx, work)
		w.noteOutcome(ds, verdictOfDo(err))
		return err
	})
	w.did(fmt.Sprint("the transaction of ", ds), err)
	return err
}

// writeBills is the function of Do or Prepare. cancel cancels their context.
func (w *worker) writeBills(ctx context.Context, s *txnsession.Session, ds []*delivery, cancel func()) error {
	bills, err := producer.For(s)
	if err != nil {
		return err
	}
	for _, d := range ds {
		bills.Produce(ctx, &kgo.Record{Topic: billsTopic, Value: []byte(d.bill)}, func(*kgo.Record, error) {})
	}
	w.think()
	if w.fails("fail before acknowledging", 3) {
		return errRollback
	}
	if w.suffers("rewind before acknowledging", 8) {
		w.rewind(ds)
	}
	if err := w.consumer.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(batchOf(ds).Records...)...); err != nil {
		for _, d := range ds {
			d.hasFailedWithErr = true
		}
		return err
	}
	noteInTransaction(ds)
	w.mayRewindConcurrently(ds)
	w.mayDisrupt()
	switch {
	case w.fails("fail after acknowledging", 5):
		return errRollback
	case w.fails("panic after acknowledging", 8):
		panic(errPanic)
	case w.fails("cancel after acknowledging", 6):
		cancel()
	case w.suffers("outlast the transaction timeout", 12):
		testkit.Pause(workerTimeout + abortDelay)
	}
	return nil
}

// mayRewindConcurrently rewinds acknowledged orders while their transaction ends, or after a Poll has returned them again.
func (w *worker) mayRewindConcurrently(ds []*delivery) {
	if w.sometimes("rewind in another goroutine", 2) {
		w.background.Go(func() {
			w.think()
			batchOf(ds).Rewind()
		})
	}
}

// handOff prepares the transaction, and starts its committer.
func (w *worker) handOff(ctx context.Context, ds []*delivery, work body) error {
	txn, err := w.prepareIn(ctx, w.pool, work)
	if err != nil || w.suffers("forget a prepared transaction", 4) {
		return err
	}
	mayBeLate := w.maySuffer()
	w.background.Go(func() {
		w.think()
		committer := w.group.committer
		err := commitPrepared(committer.ctx(), committer.client, txn)
		if committer.did(fmt.Sprint("the commit of ", ds), err) {
			noteBilled(ds)
		} else if !mayBeLate || !txnsession.IsNotCommitted(err) {
			w.Errorf("failure without a cause: the commit of %v: %v", ds, err)
		}
	})
	return nil
}

func (w *worker) noteOutcome(ds []*delivery, verdict txnsession.Verdict) {
	if w.hasFaults {
		w.seen.note("a worker's outcome was unknown", verdict == txnsession.Unknown)
	}
	for _, d := range ds {
		d.isBilled.Store(verdict == txnsession.Committed)
		d.isInDoubt = verdict == txnsession.Unknown
	}
}

// drawDeadline returns the timeout of Do or Prepare.
func (w *worker) drawDeadline() time.Duration {
	switch {
	case w.suffers("short context", 3):
		return pick(w.dice, 0, 3*time.Millisecond, 12*time.Millisecond, 100*time.Millisecond)
	case w.maySuffer() && w.oneIn(2):
		return 3 * time.Second // Do then gives up before a long fault ends
	}
	return shareTimeout
}
