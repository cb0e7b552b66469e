package sharesink

import (
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/shareconsumer"
)

// writtenAhead lists the records that a worker's probes have written before the group delivered them.
//
// Suppose that a probe writes offset 2,100 to a table with a primary key. When the group delivers that record, its Put
// fails on the duplicate, and the worker would report a stored record as discarded. So once the search has isolated such
// a record, the worker accepts it without a Put. In exactly-once mode nothing is listed, because a probe's output is aborted.
type writtenAhead struct {
	mu        sync.Mutex
	positions []position // oldest first
}

// maxWrittenAhead limits the list, since a worker never learns that another has finished a record.
const maxWrittenAhead = 1024

func (w *writtenAhead) add(p position) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.positions) == maxWrittenAhead {
		w.positions = slices.Delete(w.positions, 0, 1)
	}
	w.positions = append(w.positions, p)
}

func (w *writtenAhead) has(p position) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Contains(w.positions, p)
}

func (r *runner) noteProbedAhead(probe scheduler.ProbedAhead[*shareconsumer.Record]) {
	if r.cfg.Mode != AtLeastOnce {
		return
	}
	p := positionOf(asRead([]*shareconsumer.Record{probe.Behind})[0])
	p.offset = probe.Offset
	r.w.writtenAhead.add(p)
}

// isWrittenAhead reports whether a call only retries a record that a probe has written.
func (r *runner) isWrittenAhead(call member.Call[*shareconsumer.Record]) bool {
	isRetryOfOne := r.cfg.searchesForPoison() && call.Repeat && !call.Probe && len(call.Records) == 1
	return isRetryOfOne && r.w.writtenAhead.has(positionOf(asRead(call.Records)[0]))
}

// skippedPut accepts a record without calling the task, so it is no evidence that the destination is up.
type skippedPut struct{}

func (skippedPut) Run() error { return nil }

func (skippedPut) Finish(error) (result, []member.Output) {
	return result{Mark: scheduler.Mark{Skipped: true}, CommitBy: time.Now()}, nil
}
