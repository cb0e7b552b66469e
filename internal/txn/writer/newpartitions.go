package writer

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// With transaction version 2 (TV2), a leader sends a request to the coordinator before it appends a
// transaction's first batch to a partition. If the partition is not registered, the coordinator adds it, which
// takes a replicated write. Meanwhile it rejects all other requests for the transaction, and their leaders
// back off for 20 ms. So a transaction takes one of these steps at a time:
//
//   - One Produce request adds its own partitions (TestNewPartitionsGoOneRequestAtATime).
//   - The session registers the partitions of several leaders: see register.go.
//   - Any number of leaders verify registered partitions.
//   - The session adds a group: see HoldNewPartitions.

// step is what the coordinator is doing for the writer.
type step uint8

const (
	stepIdle step = iota
	stepAdding
	stepRegistering
	stepVerifying
)

// addTimeout limits the wait for a Produce or a group that is being added, since the broker may be down.
const addTimeout = 500 * time.Millisecond

// newPartitions decides when the first batches of a transaction's partitions are sent. Writer.mu guards it.
type newPartitions struct {
	step    step
	request *request      // the request that adds partitions during stepAdding
	timer   *time.Timer   // ends stepAdding or stepVerifying
	timed   uint32        // counts the timers, so that a replaced one does nothing when it fires
	changed chan struct{} // closed when a waiting HoldNewPartitions should look again; nil if none waits

	queuedHolds int // calls of HoldNewPartitions that wait for their turn
	holds       int // calls of HoldNewPartitions that have their turn

	// old counts the leading entries of transaction.partitions that can no longer be registered. recentPartitions
	// advances it and omits them, so that a large transaction does not scan them for every request.
	old int

	unverified int           // registered partitions without an accepted batch
	headStart  time.Duration // how long stepVerifying lasts after a request
}

// waitsForCoordinator reports whether the first batch of p has to wait for another step.
func (p *partition) waitsForCoordinator() bool {
	switch n := &p.tx.news; {
	case p.accepted:
		return false
	case p.registration == registered:
		return n.holds > 0 || n.step == stepAdding || n.step == stepRegistering
	default:
		return n.holds > 0 || n.queuedHolds > 0 || n.step != stepIdle
	}
}

// setStep ends the current step. After stepIdle, the caller must call sendAll.
func (n *newPartitions) setStep(next step) {
	if n.timer != nil {
		n.timer.Stop()
	}
	n.step = next
	n.request = nil
	n.timer = nil
	n.wake()
}

func (n *newPartitions) wake() {
	if n.changed != nil {
		close(n.changed)
		n.changed = nil
	}
}

// setStepFor begins a step that ends after d at the latest.
func (tx *transaction) setStepFor(next step, d time.Duration) {
	n := &tx.news
	n.setStep(next)
	n.timed++
	timed := n.timed
	n.timer = time.AfterFunc(d, func() {
		tx.w.mu.Lock()
		defer tx.w.unlockAndSend()
		switch {
		case n.timer == nil || n.timed != timed: // it was stopped too late
		case next == stepVerifying && slices.ContainsFunc(tx.partitions, (*partition).finishesFirstBatch):
			tx.setStepFor(next, d)
		default:
			n.setStep(stepIdle)
			tx.w.sendAll()
		}
	})
}

// finishesFirstBatch reports whether p is registered and a worker is compressing its first batch.
func (p *partition) finishesFirstBatch() bool {
	return p.registration == registered && !p.accepted && len(p.batches) > 0 && p.batches[0].finishing
}

// beginStep begins the step that q causes at the coordinator, if any.
func (q *request) beginStep() {
	tx := q.tx
	switch {
	case slices.ContainsFunc(q.batches, func(b *batch) bool { return !b.p.accepted && b.p.registration != registered }):
		tx.setStepFor(stepAdding, addTimeout)
		tx.news.request = q
	case slices.ContainsFunc(q.batches, func(b *batch) bool { return !b.p.accepted && b.retries == 0 }):
		// Retries get no head start, or a partition that keeps failing could postpone the next step forever.
		tx.setStepFor(stepVerifying, tx.news.headStart)
	}
}

// endStep ends the current step if the response to q completes it, and reports whether it did.
func (q *request) endStep() bool {
	n := &q.tx.news
	isOver := n.request == q || n.step == stepVerifying && n.unverified == 0
	if isOver {
		n.setStep(stepIdle)
	}
	return isOver
}

var _ transport.NewPartitionsHolder = (*transaction)(nil)

// HoldNewPartitions lets the session add something else to the transaction. It waits up to addTimeout
// for the current step. No further one begins until release is called or another addTimeout has passed.
//
// A registration that is due goes first, because the writes that follow it can overlap the session's request.
func (tx *transaction) HoldNewPartitions(ctx context.Context) (release func()) {
	w, n := tx.w, &tx.news
	w.mu.Lock()
	if tx.hasStepAhead() {
		tx.awaitSteps(ctx)
	}
	n.holds++
	w.unlockAndSend()
	release = sync.OnceFunc(func() {
		w.mu.Lock()
		defer w.unlockAndSend()
		n.holds--
		n.wake()
		w.sendAll()
	})
	time.AfterFunc(addTimeout, release)
	return release
}

// hasStepAhead reports whether a step is running or a registration is due.
func (tx *transaction) hasStepAhead() bool {
	return tx.news.step != stepIdle || tx.isWide(owning)
}

// awaitSteps waits until no step is ahead, ctx is done or addTimeout has passed. It releases mu meanwhile.
func (tx *transaction) awaitSteps(ctx context.Context) {
	w, n := tx.w, &tx.news
	ctx, cancel := context.WithTimeout(ctx, addTimeout)
	defer cancel()
	n.queuedHolds++
	for ctx.Err() == nil && tx.hasStepAhead() {
		tx.registerIfWide()
		if n.changed == nil {
			n.changed = make(chan struct{})
		}
		changed := n.changed
		w.unlockAndSend()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		w.mu.Lock()
	}
	n.queuedHolds--
}
