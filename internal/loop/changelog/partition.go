package changelog

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
	"github.com/ktxn/ktxn/internal/wait"
)

// partition is the table's side of one assignment. Its goroutine restores it, and then frees expired values.
type partition struct {
	*restore

	table      *Table
	cancel     context.CancelFunc // ends the partition's goroutine
	isRestored atomic.Bool
	sweepDue   chan struct{} // gets a value when a commit has moved the horizon, unless it has one
	inputID    [16]byte      // set by the restore
}

// OpRestore is the Op of a restore's failures.
const OpRestore = "restore"

// run restores the partition, and then notes the input's end and sweeps its store until ctx is done.
func (p *partition) run(ctx context.Context) {
	isRestored := p.restoreWithRetries(ctx)
	if !isRestored {
		return
	}
	noteDue := p.noteInputEnd(ctx)
	p.isRestored.Store(true)
	// Without the refresh, a loop that gets no records would still need AcceptOffsets at its next start.
	isCheckpointOutdated := p.evidence.found.String() != p.start.Checkpoint
	p.table.post(scheduler.Restored{Partition: p.start.Partition, Refresh: isCheckpointOutdated})
	for {
		select {
		case <-noteDue:
			noteDue = p.noteInputEnd(ctx)
		case <-p.sweepDue:
			p.store.Sweep()
		case <-ctx.Done():
			return
		}
	}
}

// noteInputEnd notes in the store where the input ends, and returns when the next note is due. That is as soon as
// another period of values can expire. Without a lifetime, it does nothing and returns nil.
func (p *partition) noteInputEnd(ctx context.Context) <-chan time.Time {
	lifetime := p.topics.Lifetime
	if lifetime == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, watchInterval)
	defer cancel()
	at := time.Now()
	end, err := query.NewReader(p.topics.Client, p.topics.Input, p.inputID).HighWatermark(ctx, p.start.Partition.Index)
	if err != nil { // the member's fetches report why
		return time.After(watchInterval)
	}
	p.store.NoteInputEnd(end, at)
	return time.After(time.Until(store.NextHorizonAt(lifetime, at)))
}

// restoreWithRetries repeats try until the partition is restored. It returns false if ctx is done first, or if it has
// posted an error that ends the member.
func (p *partition) restoreWithRetries(ctx context.Context) bool {
	var reportedAt time.Time
	for failures := 1; ; failures++ {
		err := p.try(ctx)
		switch {
		case ctx.Err() != nil:
			return false
		case err == nil:
			return true
		case IsFinal(err):
			p.table.post(scheduler.Failed{Failure: *scheduler.Ending(OpRestore, 0, p.wrap(err))})
			return false
		}
		p.setObstacle(err)
		delay := RetryBackoff.After(failures)
		if p.stalledBy() != nil && time.Since(reportedAt) >= StalledAfter {
			reportedAt = time.Now()
			p.table.post(scheduler.Failed{Failure: scheduler.Failure{Op: OpRestore, Err: p.wrap(err), Backoff: delay}})
		}
		wait.Sleep(ctx, delay)
	}
}

// try makes one attempt at the restore, and returns nil if the partition's calls may start. It reports a failed check
// as a mismatch only after it has ruled out retention, and the harmless causes in the package's doc.
func (p *partition) try(ctx context.Context) error {
	t := p.table
	l, err := t.watcher.describe(ctx)
	if err != nil {
		return err // nothing has been read that could be accepted
	}
	p.inputID = l.inputID
	err = p.attempt(ctx, l)
	if !errors.Is(err, ErrMismatch) {
		return err
	}
	needsRecheck := p.prepareRecheck(staleWatermarkTime)
	if needsRecheck {
		p.refreshLeader(ctx)
		return errCheckingAgain
	}
	if err := t.cfg.ConfirmStart(ctx, p.start.Partition); err != nil {
		return err // another member may have taken over, and written what differs
	}
	err = p.allowForRetention(ctx, l)
	if err == nil {
		t.cfg.OnDeleted(p.start.Partition.Index, p.evidence.missingKeys())
		return nil
	}
	if !errors.Is(err, ErrMismatch) || !t.cfg.AcceptsOffsets {
		return err
	}
	t.cfg.OnAccepted(p.wrap(err))
	return nil
}

var errCheckingAgain = errors.New("the values do not fit the checkpoint, so the member is checking again")

// Status is the state of a partition's table.
type Status struct {
	Restoring bool
	// Remaining is how many offsets of the changelog the restore has yet to read.
	Remaining int64
	// Keys and Bytes count the committed values in memory, including expired ones that have not been swept.
	Keys  int
	Bytes int64
	// Err is why the restore makes no progress.
	Err error
}

func (p *partition) status() Status {
	contents := p.store.Contents()
	st := Status{Restoring: !p.isRestored.Load(), Keys: contents.Entries, Bytes: contents.Bytes}
	if st.Restoring {
		st.Remaining = p.remainingFrom(contents.Next)
		if err := p.stalledBy(); err != nil {
			st.Err = p.wrap(err)
		}
	}
	return st
}
