package torture

import (
	"context"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

// current is the number of the newest transaction, -1 before the first one.
func (w *worker) current() int { return len(w.ledger.txns) - 1 }

// recordf adds an event to the newest transaction's timeline.
func (w *worker) recordf(format string, args ...any) {
	w.ledger.calls = append(w.ledger.calls, call{moment{time.Now(), fmt.Sprintf(format, args...)}, w.current()})
}

// call calls a method of the session with a time limit, and records the result.
func (w *worker) call(ctx context.Context, name string, do func(context.Context) error) error {
	bounded, done := w.budget(ctx)
	defer done()
	begun := time.Now()
	err := do(bounded)
	took := time.Since(begun).Round(time.Millisecond)
	if err == nil {
		w.recordf("%s returned nil after %v", name, took)
		return nil
	}
	w.recordf("%s returned after %v: %v", name, took, err)
	if txnsession.IsFenced(err) && w.s != w.fenced { // later calls return it again
		w.fenced = w.s
		w.falselyFenced(ctx, name)
	}
	return err
}

// falselyFenced records a violation: the session reported that it was fenced, but there is no
// other owner. The worker creates a new session only after it stops using the old one.
//
// The exception is "A retried abort skips an epoch" in docs/reference/kafka-bugs.md, if a node's log shows it.
func (w *worker) falselyFenced(ctx context.Context, name string) {
	w.r.count(func(p *Report) { p.Fences++ })
	ctx, cancel := context.WithTimeout(ctx, grace) // the coordinator may be killed
	defer cancel()
	now, err := kafkatest.DescribeTxn(ctx, w.r.c, w.ledger.id)
	w.recordf("the session is producer %d epoch %d; its coordinator now has producer %d epoch %d, %s, %v",
		w.s.ProducerID(), w.s.ProducerEpoch(), now.ProducerID, now.Epoch, now.State, err)
	isTwoEpochsOn := err == nil && now.ProducerID == w.s.ProducerID() && now.Epoch == w.s.ProducerEpoch()+2
	if isTwoEpochsOn && w.r.c.HasFailedToFence(w.ledger.id, w.s.ProducerEpoch()+1) {
		w.r.cfg.Log("Kafka has skipped an epoch of %s when it retried an abort", w.ledger.id)
		return
	}
	w.r.violatedf("session %d transaction %d: %s reported another owner, and there is none%s",
		w.number, w.current(), name, w.r.timeline(&w.ledger, w.current()))
}

// evidence records how the session determined that its transaction committed.
func (w *worker) evidence(ctx context.Context) {
	if out, err := w.s.Outcome(ctx); err == nil { // this sends nothing: the session knows it
		w.recordf("the outcome is %s by %s: %s", out.Verdict, out.Evidence.Source, out.Evidence.Text)
	}
}
