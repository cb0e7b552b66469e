package publisher

import (
	"context"
	"maps"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// stallCheckInterval is how often a running attempt is checked for a stall.
const stallCheckInterval = 250 * time.Millisecond

// attempt is one transaction for a group of calls.
type attempt struct {
	group        []*call
	isScout      bool
	tc           *transport.Client
	preview      *writer.Preview
	producerOpts []kgo.ProducerOpt
	quarantine   *quarantine
	scouts       *scouts
	avoided      *avoidedPartitions
	latency      *ackLatency
	onStall      func()          // called at each check that finds the attempt stalled
	onResult     func(err error) // called once; the calls then have another owner

	began time.Time

	mu            sync.Mutex          // guards what follows
	writer        *writer.Writer      // the session's writer; nil until the attempt has a session
	id            string              // the session's transactional ID; set along with writer
	stepBegan     time.Time           // when the wait for a session, or else the writing, began
	pending       map[destination]int // how many records have no result yet
	recordErr     error               // why the first record has failed
	hasStalled    bool                // records were overdue, and their partitions were put in quarantine
	isInterrupted bool                // the attempt will not commit, and its calls start over
	isWritten     bool                // the writing is over, so nothing may interrupt the attempt
}

// run runs the transaction, and returns when its session is released.
func (a *attempt) run(pool *txnsession.Pool) {
	a.began = time.Now()
	a.stepBegan = a.began
	a.pending = make(map[destination]int)
	defer a.avoided.removeAllOf(a)
	for _, c := range a.group {
		c.isQueued = false
		c.attempt.Store(a)
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	go a.watch(ctx, cancel, pool)

	hasBegun := false
	hasResult := false
	err := pool.Do(ctx, func(ctx context.Context, s *txnsession.Session) error {
		hasBegun = true
		writeErr := a.write(ctx, s)
		hasStalled, err := a.endWriting(writeErr)
		if err == nil {
			return nil
		}
		cancel(nil) // Do then leaves the abort to the pool, and no call waits for it
		if hasStalled {
			hasResult = true
			a.onResult(err)
			abortAndAwaitMarkers(context.WithoutCancel(ctx), s)
		}
		return err
	})
	if !hasBegun {
		reason := sessionCause(err)
		_, err = a.endWriting(err) // the wait for a session may have been interrupted
		for _, c := range a.group {
			c.lastCause = newCause(reason)
		}
	}
	if !hasResult {
		a.onResult(err)
	}
}

// abortAndAwaitMarkers returns when s can write again, or is closed. Releasing s sooner would allow this sequence:
//
//  1. Partition P is below its minimum ISR. The coordinator accepts the abort, but cannot write the marker to P.
//  2. The pool lends s to a group for healthy partitions.
//  3. That group stalls, because the coordinator begins no transaction for an ID whose markers are pending.
//
// After an error, the pool restores the session.
func abortAndAwaitMarkers(ctx context.Context, s *txnsession.Session) {
	if err := s.Abort(ctx); err == nil {
		_ = s.Initialize(ctx) // the coordinator rejects this too until the markers are written
	}
}

// write produces the group's records, and waits for their results.
func (a *attempt) write(ctx context.Context, s *txnsession.Session) error {
	p, err := producer.For(s, a.producerOpts...)
	if err != nil {
		return err
	}
	w, err := writer.For(s, nil)
	if err != nil {
		return err
	}
	w.RequireAllRecords()
	w.Avoid(a.avoided.list())
	a.beginWriting(w, s.TransactionalID())
	release := w.Gather()
	err = a.produce(ctx, p)
	release()
	if err != nil {
		return err
	}
	return p.Flush(ctx)
}

// produce passes the records to p. It fails only if the user's partitioner or hook panics.
func (a *attempt) produce(ctx context.Context, p *producer.Producer) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = &panicError{value, debug.Stack()}
		}
	}()
	for _, c := range a.group {
		c.writes.Add(1)
		c.produced = slices.Clone(c.copies) // the producer and its hooks modify records, even after a failure
		for i, d := range c.destinations {
			p.Produce(ctx, &c.produced[i], func(r *kgo.Record, err error) { a.finishRecord(r, d, err) })
		}
	}
	return nil
}

func (a *attempt) beginWriting(w *writer.Writer, id string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.writer = w
	a.id = id
	a.stepBegan = time.Now()
	for _, c := range a.group {
		for _, d := range c.destinations {
			a.pending[d]++
		}
	}
}

// finishRecord handles the result of r, whose predicted destination is d.
func (a *attempt) finishRecord(r *kgo.Record, d destination, err error) {
	a.mu.Lock()
	a.pending[d]--
	if a.pending[d] == 0 {
		delete(a.pending, d)
	}
	if a.recordErr == nil {
		a.recordErr = err
	}
	a.mu.Unlock()
	if err == nil {
		a.latency.observe(a.began)
		a.quarantine.release(d)
		a.avoided.remove(coordinator.Partition{Topic: r.Topic, Index: r.Partition})
	}
}

// endWriting prevents later interruptions. It returns why the attempt must not commit, given the error of its last
// step.
func (a *attempt) endWriting(stepErr error) (hasStalled bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isWritten = true
	switch {
	case a.isInterrupted:
		return a.hasStalled, errStartOver
	case stepErr != nil:
		return a.hasStalled, stepErr
	}
	return a.hasStalled, a.recordErr
}

// watch handles a stall of the attempt, until ctx is done.
//
// A stalled group is interrupted, to free its calls for healthy partitions. For a lone call, another attempt would
// only tie up another ID. So it continues for as long as its caller waits, and counts as a scout.
func (a *attempt) watch(ctx context.Context, cancel context.CancelCauseFunc, pool *txnsession.Pool) {
	hasJoinedScouts := false
	for wait.Sleep(ctx, stallCheckInterval) {
		if !a.isOverdue() {
			continue
		}
		overdue, reasons := a.markStalled()
		a.quarantine.report(overdue, reasons)

		isShared := len(a.group) > 1
		isAbandoned := a.group[0].ctx.Err() != nil || door.Of(pool).Stopped() != nil
		mustJoinScouts := len(overdue) > 0 && !a.isScout && !hasJoinedScouts
		mayContinue := !isShared && !isAbandoned
		if mayContinue && mustJoinScouts {
			hasJoinedScouts = a.scouts.tryJoin()
			mayContinue = hasJoinedScouts
		}
		if !mayContinue {
			a.interrupt(cancel)
		}
		a.onStall()
	}
	if hasJoinedScouts {
		a.scouts.leave()
	}
}

func (a *attempt) isOverdue() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.stepBegan) >= a.latency.stallLimit()
}

// markStalled returns the partitions that have not acknowledged their records, and their reasons.
//
// An attempt puts them in quarantine only once. If its own ID is what is stuck, other attempts soon release them.
// Its calls also leave the buffer to others, since the number of IDs limits their copies from then on.
func (a *attempt) markStalled() (overdue []destination, reasons waitReasons) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.isWritten || len(a.pending) == 0 {
		return nil, nil
	}
	overdue = slices.Collect(maps.Keys(a.pending))
	reasons, oldest := a.writer.Unwritten()
	a.noteCausesLocked(overdue, reasons)
	if !a.hasStalled {
		a.hasStalled = true
		a.avoided.add(a, slices.Collect(maps.Keys(reasons)))
		a.quarantine.add(overdue, oldest)
		for _, c := range a.group {
			c.freeSpace()
		}
	}
	return overdue, reasons
}

// noteCausesLocked tells each call what it is waiting for. The attempt must still own the calls.
func (a *attempt) noteCausesLocked(overdue []destination, reasons waitReasons) {
	isPending := func(d destination) bool { return a.pending[d] > 0 }
	ofOthers := sharedStallCause(a.preview.Throttled(overdue))
	for _, c := range a.group {
		if slices.ContainsFunc(c.destinations, isPending) {
			c.lastCause = newCause(reasons.ofCall(c.destinations))
		} else {
			c.lastCause = newCause(ofOthers)
		}
	}
}

// obstacleOf returns what a call for these destinations is waiting for now, or nil if that is unknown.
func (a *attempt) obstacleOf(destinations []destination) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.writer == nil:
		return nil
	case a.isWritten: // the commit is running
		return commitCause(a.id, a.tc.CoordinatorObstacle(a.id))
	}
	reasons, _ := a.writer.Unwritten()
	return waitReasons(reasons).ofCall(destinations)
}

// interrupt calls cancel, unless the commit may have begun.
func (a *attempt) interrupt(cancel context.CancelCauseFunc) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.isWritten {
		return
	}
	a.isInterrupted = true
	if a.writer == nil {
		cancel(errNotBegun)
	} else {
		cancel(nil)
	}
}
