package sharesink

import (
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/shareconsumer"
)

// probeWrites lists the records that a worker's probes have written before the group delivered them.
//
// Suppose that a probe writes offset 2,100 to a table with a primary key. When the group delivers that record, its Put
// fails on the duplicate, and the worker would report a stored record as discarded. So once the search has isolated such
// a record, the worker accepts it without a Put. In exactly-once mode nothing is listed, because a probe's output is aborted.
type probeWrites struct {
	mu        sync.Mutex
	positions []position // oldest first
}

// maxProbeWrites limits the list, since a worker never learns that another has finished a record.
const maxProbeWrites = 1024

func (w *probeWrites) add(p position) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.positions) == maxProbeWrites {
		w.positions = slices.Delete(w.positions, 0, 1)
	}
	w.positions = append(w.positions, p)
}

func (w *probeWrites) has(p position) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Contains(w.positions, p)
}

// rememberProbeWrite lists the record of a probe that has succeeded before the group delivered that record.
func (r *runner) rememberProbeWrite(probe scheduler.ProbedAhead[*shareconsumer.Record]) {
	if r.cfg.Mode != AtLeastOnce {
		return
	}
	p := positionOf(asRead([]*shareconsumer.Record{probe.Behind})[0]) // that record is in the same partition
	p.offset = probe.Offset
	r.w.probeWrites.add(p)
}

// wasWrittenByProbe reports whether a call only retries a record that a probe has written.
func (r *runner) wasWrittenByProbe(call member.Call[*shareconsumer.Record]) bool {
	isRetryOfOne := r.cfg.searchesForPoison() && call.Repeat && !call.Probe && len(call.Records) == 1
	return isRetryOfOne && r.w.probeWrites.has(positionOf(asRead(call.Records)[0]))
}

// skippedPut accepts a record without calling the task, so it is no evidence that the destination is up.
type skippedPut struct{}

func (skippedPut) Run() error { return nil }

func (skippedPut) Finish(error) (result, []member.Output) {
	return result{Mark: scheduler.Mark{Skipped: true}, CommitBy: time.Now()}, nil
}
