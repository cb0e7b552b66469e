package group

import (
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// kgo drops what it has fetched for a partition that is paused at the poll. And the poll that takes the last record of a
// response starts the next fetch, for all partitions that are not paused. To lose nothing, a partition is therefore
// paused in kgo only while kgo holds none of its records: right after the poll that has taken the last.
//
// For the last partition of a response, that races with the next fetch. If the fetch wins, the partition is resumed when
// its records arrive, and paused again after them.

// pauseState is what the scheduler has asked for.
type pauseState uint8

const (
	notPaused pauseState = iota
	pausedKeeping
	pausedDropping
)

// maxLateParts responses are kept for a partition after its pause. The next is dropped, which ends the races.
const maxLateParts = 8

// pausing is an assignment's state. Source.mu guards it, and the atomic fields are also read without.
type pausing struct {
	pause         pauseState
	lateParts     int
	isPausedInKgo atomic.Bool
	bufferedTo    atomic.Int64 // after the last record that kgo has fetched
}

// PauseFetch leaves a partition out of fetches.
func (s *Source) PauseFetch(p scheduler.PauseFetch) {
	s.withAssignment(p.Partition, func(ms *membership, a *assignment) {
		if p.KeepsFetched {
			ms.setPause(a, pausedKeeping)
		} else {
			ms.setPause(a, pausedDropping)
		}
	})
}

// setPause is called with s.mu held.
func (ms *membership) setPause(a *assignment, to pauseState) {
	a.pause, a.lateParts = to, 0
	ms.applyPause(a)
}

// applyPause is called with s.mu held, whenever a's records may have left kgo.
func (ms *membership) applyPause(a *assignment) {
	ms.setPausedInKgo(a, a.pause == pausedDropping || a.pause == pausedKeeping && !a.isInKgo())
}

// isInKgo reports whether kgo holds records of the partition that no poll has taken.
func (a *assignment) isInKgo() bool { return a.bufferedTo.Load() > max(0, a.next) }

func (ms *membership) setPausedInKgo(a *assignment, paused bool) {
	if paused == a.isPausedInKgo.Swap(paused) {
		return
	}
	if partition := map[string][]int32{a.id.Topic: {a.id.Index}}; paused {
		ms.cl.PauseFetchPartitions(partition)
	} else {
		ms.cl.ResumeFetchPartitions(partition)
	}
}

// OnFetchRecordBuffered notes what kgo holds, before a poll can take it.
func (h hooks) OnFetchRecordBuffered(r *kgo.Record) {
	ms := h.ms
	a := ms.lastBuffered.Load()
	if a != nil && a.id.Index == r.Partition && a.id.Topic == r.Topic && !a.isPausedInKgo.Load() {
		a.bufferedTo.Store(r.Offset + 1)
		return
	}
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if a = ms.owned.partitions[partitionKey{r.Topic, r.Partition}]; a == nil {
		return
	}
	if a.isPausedInKgo.Load() {
		if a.pause != pausedKeeping || a.lateParts == maxLateParts {
			return
		}
		a.lateParts++
		ms.setPausedInKgo(a, false)
	}
	a.bufferedTo.Store(r.Offset + 1)
	ms.lastBuffered.Store(a)
}
