package changelog

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
	"github.com/ktxn/ktxn/internal/wait"
)

// Config configures a [Table].
type Config struct {
	Topics

	// ConfirmStart returns nil if the group still has the offset and metadata with which an assignment began.
	ConfirmStart func(context.Context, scheduler.PartitionID) error
	// OnAccepted is passed each mismatch that AcceptsOffsets overrides.
	OnAccepted func(error)
	// OnDeleted is called for a partition that continues without some keys, because retention can have deleted them.
	OnDeleted func(index int32, keys uint64)
}

// Table is one member's part of a table. The member's driver calls its methods, except for Status.
type Table struct {
	cfg  Config
	ctx  context.Context       // ends the table's goroutines
	post func(scheduler.Event) // sends an event to the member's scheduler
	work sync.WaitGroup        // counts the goroutines of watch and of the partitions

	watcher watcher
	reads   *semaphore.Weighted // limits how many restores fetch at the same time

	mu sync.Mutex // guards the next two
	// partitions has the assigned partitions by index. The map is replaced and never modified, so a call or a
	// transaction can keep it.
	partitions map[int32]*partition
	// kept has the bases of the partitions that were released since the last Assign, by index.
	kept map[int32]keptBase
}

// keptBase is the base of a lost partition, from which the next restore of that partition continues. Eager balancers
// take all partitions away in each rebalance, and return most.
type keptBase struct {
	base  *store.Base
	since time.Time // when the partition was lost
}

// keepFor is how long a lost partition's base is kept if no Assign follows.
const keepFor = 2 * time.Minute

// NewTable returns a table without partitions. It does no I/O.
func NewTable(cfg Config) *Table {
	return &Table{
		cfg:     cfg,
		watcher: watcher{topics: cfg.Topics},
		reads:   semaphore.NewWeighted(ConcurrentFetches),
		kept:    make(map[int32]keptBase),
	}
}

// Start lets the table work and post events until ctx is done. await blocks until then, and until the table's goroutines
// have ended.
func (t *Table) Start(ctx context.Context, post func(scheduler.Event)) (await func()) {
	t.ctx = ctx
	t.watcher.ctx = ctx
	t.post = post
	t.work.Go(t.watch)
	return func() {
		<-ctx.Done() // until then, Assign may add work
		t.work.Wait()
	}
}

// Assign starts to restore partitions. Each restore posts a [scheduler.Restored], unless its partition is lost first or
// its error ends the member.
func (t *Table) Assign(starts []scheduler.Offset) {
	if len(starts) == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	partitions := make(map[int32]*partition)
	maps.Copy(partitions, t.partitions)
	for _, start := range starts {
		index := start.Partition.Index
		ctx, cancel := context.WithCancel(t.ctx)
		values := store.New(t.cfg.Lifetime, t.kept[index].base)
		p := &partition{
			restore:  newRestore(t.cfg.Topics, start, values, t.reads),
			table:    t,
			cancel:   cancel,
			sweepDue: make(chan struct{}, 1),
		}
		partitions[index] = p
		t.work.Go(func() { p.run(ctx) })
	}
	t.partitions = partitions
	clear(t.kept)
}

// Release ends assignments, and keeps their bases until the next Assign.
func (t *Table) Release(ids []scheduler.PartitionID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.partitions = maps.Clone(t.partitions)
	for _, id := range ids {
		if p := t.partitions[id.Index]; p != nil && p.start.Partition == id {
			p.cancel()
			t.kept[id.Index] = keptBase{base: p.store.Close(), since: time.Now()}
			delete(t.partitions, id.Index)
		}
	}
}

// assigned returns the assigned partitions by index. The caller must not modify the map.
func (t *Table) assigned() map[int32]*partition {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.partitions
}

// NewWrites returns a handler call's access to the table. The call keeps the stores of the current assignments, even if
// a partition is lost and assigned again while it runs.
func (t *Table) NewWrites(records int) *store.Writes {
	partitions := t.assigned()
	return store.NewWrites(records, func(index int32) *store.Store { return partitions[index].store })
}

// Status returns the status of each assigned partition, by index.
func (t *Table) Status() map[int32]Status {
	all := make(map[int32]Status)
	for index, p := range t.assigned() {
		all[index] = p.status()
	}
	return all
}

const (
	// watchInterval is how soon a member notices that its topics have changed.
	watchInterval = 4 * time.Second
	// configRounds is the number of watchIntervals between two checks of the changelog's configs.
	configRounds = 15
)

// watch ends the member if the table's topics or the clock change. The member would otherwise continue from its memory,
// and only the next restore would notice. A wrong config can be corrected before it does harm, so it is only reported.
func (t *Table) watch() {
	for round := 1; wait.Sleep(t.ctx, watchInterval); round++ {
		t.dropOldBases()
		err := cmp.Or(t.checkClock(), t.watcher.findChange())
		if IsFinal(err) && t.ctx.Err() == nil {
			t.post(scheduler.Failed{Failure: *scheduler.Ending(OpRestore, 0, err)})
			return
		}
		if round%configRounds > 0 {
			continue
		}
		_, err = t.watcher.describe(t.ctx)
		if IsFinal(err) && t.ctx.Err() == nil {
			t.post(scheduler.Failed{Failure: scheduler.Failure{Op: OpRestore, Err: err}})
		}
	}
}

// dropOldBases frees the bases that have been kept for longer than keepFor.
func (t *Table) dropOldBases() {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.kept, func(_ int32, k keptBase) bool { return time.Since(k.since) > keepFor })
}

// checkClock returns a mismatch if a partition's horizon is in the future, as it is after the clock was set back.
func (t *Table) checkClock() error {
	for _, p := range t.assigned() {
		if horizon := p.store.Contents().Horizon; isInFuture(horizon) {
			return clockWasAhead(horizon)
		}
	}
	return nil
}
