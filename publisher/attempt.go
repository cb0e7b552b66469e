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
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// stallCheckInterval is how often a running attempt is checked for a stall.
const stallCheckInterval = 250 * time.Millisecond

// attempt is one transaction for a group of calls.
type attempt struct {
	group        []*call
	producerOpts []kgo.ProducerOpt
	quarantine   *quarantine
	latency      *ackLatency
	onStall      func()          // called at each check that finds the attempt stalled
	onResult     func(err error) // called once; the calls then have another owner

	began time.Time

	mu            sync.Mutex          // guards what follows
	writer        *writer.Writer      // the session's writer; nil until the attempt has a session
	pending       map[destination]int // how many records have no result yet
	recordErr     error               // why the first record has failed
	hasStalled    bool                // records were overdue, and their partitions were put in quarantine
	isInterrupted bool                // the attempt will not commit, and its calls start over
	isWritten     bool                // the writing is over, so nothing may interrupt the attempt
}

// run runs the transaction, and returns when its session is released.
func (a *attempt) run(pool *txnsession.Pool) {
	a.began = time.Now()
	a.pending = make(map[destination]int)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go a.watch(ctx, cancel, door.Of(pool).Lending())

	hasResult := false
	err := pool.Do(ctx, func(ctx context.Context, s *txnsession.Session) error {
		hasStalled, err := a.endWriting(a.write(ctx, s))
		if err == nil {
			return nil
		}
		cancel() // Do then leaves the abort to the pool, and no call waits for it
		if hasStalled {
			hasResult = true
			a.onResult(err)
			abortAndAwaitMarkers(context.WithoutCancel(ctx), s)
		}
		return err
	})
	if !hasResult {
		_, err = a.endWriting(err) // for an attempt that was interrupted before it had a transaction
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
	a.beginWriting(w)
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
		c.wasProduced = true
		c.produced = slices.Clone(c.copies) // the producer and its hooks modify records, even after a failure
		for i, d := range c.destinations {
			p.Produce(ctx, &c.produced[i], func(_ *kgo.Record, err error) { a.finishRecord(d, err) })
		}
	}
	return nil
}

func (a *attempt) beginWriting(w *writer.Writer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.writer = w
	for _, c := range a.group {
		for _, d := range c.destinations {
			a.pending[d]++
		}
	}
}

// finishRecord handles the result of a record for d.
func (a *attempt) finishRecord(d destination, err error) {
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

// watch handles a stall of the attempt, until ctx is done. lending is done once the pool has stopped.
//
// A stalled group is interrupted, to free its calls for healthy partitions. A lone call holds up nobody, and another
// attempt would only tie up another ID, so it continues for as long as its caller waits.
func (a *attempt) watch(ctx context.Context, cancel context.CancelFunc, lending context.Context) {
	ticks := time.Tick(stallCheckInterval)
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		if time.Since(a.began) < a.latency.stallLimit() {
			continue
		}
		a.quarantinePending()
		isShared := len(a.group) > 1
		isAbandoned := a.group[0].ctx.Err() != nil || lending.Err() != nil
		if isShared || isAbandoned {
			a.interrupt(cancel)
		}
		a.onStall()
	}
}

// quarantinePending reports the partitions that have not acknowledged their records.
//
// An attempt puts them in quarantine only once. If its own ID is what is stuck, other attempts soon release them.
func (a *attempt) quarantinePending() {
	a.mu.Lock()
	if a.isWritten || len(a.pending) == 0 {
		a.mu.Unlock()
		return
	}
	overdue := slices.Collect(maps.Keys(a.pending))
	if !a.hasStalled {
		a.quarantine.add(overdue)
	}
	a.hasStalled = true
	w := a.writer
	a.mu.Unlock()
	a.quarantine.report(overdue, w.WaitReason())
}

// interrupt calls cancel, unless the commit may have begun.
func (a *attempt) interrupt(cancel context.CancelFunc) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.isWritten {
		a.isInterrupted = true
		cancel()
	}
}
