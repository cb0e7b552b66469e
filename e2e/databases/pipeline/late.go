package pipeline

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/wait"
)

// shorterDelays has the longest delay of each late writer but the one that waits for [Config.Late].
var shorterDelays = [...]time.Duration{time.Second, 10 * time.Second, time.Minute}

// lateAccounts is how many accounts, from 0, belong to one late writer each. Other writers would queue for
// their locks.
const lateAccounts = 1 + len(shorterDelays)

// LateCommit is what a run has observed of the transaction that waits for [Config.Late].
type LateCommit struct {
	// Open is the time from the return of Add to the call of Commit.
	Open time.Duration
	// Faults is how many were injected in that time, and Overtaken how many later orders were consumed.
	Faults, Overtaken int
	// Arrival is the time from the call of Commit until the record was consumed, or 0 if it never was.
	Arrival time.Duration
}

// lateWriters is the state of the writers that commit late. They need no permits.
type lateWriters struct {
	begin     chan struct{} // closed after the last fault that would end their transactions
	written   atomic.Int64
	blocksAll atomic.Bool // one of them has SQLite's write lock
	areDone   atomic.Bool
}

// writeLate commits one transaction after Config.Late, and others after shorter delays until then.
//
// SQLite has one writer at a time, so nothing can overtake a transaction. The long one runs alone there, and is
// an outage for all other writers, relays and members, which they must wait out.
func (r *run) writeLate(ctx context.Context) {
	defer r.late.areDone.Store(true)
	if r.cfg.Late == 0 {
		return
	}
	select {
	case <-r.late.begin:
	case <-ctx.Done():
		return
	}
	var others sync.WaitGroup
	defer others.Wait()
	meanwhile, stop := context.WithCancel(ctx)
	defer stop()
	if r.database.Kind != dbtest.SQLite {
		for i, limit := range shorterDelays {
			others.Go(func() {
				for meanwhile.Err() == nil {
					r.commitLate(ctx, 1+i, func(order) { wait.Sleep(meanwhile, rand.N(limit)) })
				}
			})
		}
	}
	r.commitLatest(ctx)
}

func (r *run) commitLatest(ctx context.Context) {
	var seen LateCommit
	var id int64
	var committed time.Time
	r.commitLate(ctx, 0, func(o order) {
		if id != 0 {
			r.fail(fmt.Errorf("the late transaction has failed after %v: %w", seen.Open, *r.lastWriterErr.Load()))
			return
		}
		id, seen = o.ID, r.holdOpen(ctx)
		committed = time.Now()
	})
	// The other late writers make progress until this returns, so the run would never count as stalled.
	ctx, cancel := context.WithTimeout(ctx, 2*stallTimeout)
	defer cancel()
	if await(ctx, 10*time.Millisecond, func() bool { return r.reader.has(r.names.orders(), id) }) == nil {
		seen.Arrival = time.Since(committed)
	}
	r.update(func(rep *Report) { rep.Late = seen })
}

// holdOpen waits for Config.Late, and if need be until a later order has overtaken the caller's.
func (r *run) holdOpen(ctx context.Context) (seen LateCommit) {
	began, steps, lastID, isAlone := time.Now(), r.faultSteps.Load(), r.lastID.Load(), r.database.Kind == dbtest.SQLite
	r.cfg.Log("a writer has called Add, and will commit in %v", r.cfg.Late)
	r.late.blocksAll.Store(isAlone)
	defer r.late.blocksAll.Store(false)
	wait.Sleep(ctx, r.cfg.Late)
	_ = await(ctx, 50*time.Millisecond, func() bool { // the commit fails if ctx is done
		seen.Overtaken = r.reader.countAbove(r.names.orders(), lastID)
		return seen.Overtaken > 0 || isAlone
	})
	seen.Open, seen.Faults = time.Since(began), int(r.faultSteps.Load()-steps)/2
	return seen
}

// commitLate commits an order after linger has returned, and immediately another of the same account. A relay
// that found the late row only eventually would send the two out of order.
func (r *run) commitLate(ctx context.Context, account int, linger func(order)) {
	for _, beforeCommit := range []func(order){linger, func(order) {}} {
		if !r.retry(ctx, func() error {
			return r.addOrders(ctx, account, 1, func(o order) error { beforeCommit(o); return nil })
		}) {
			return
		}
		r.late.written.Add(1)
	}
	r.count(lateCommits, 1)
}
