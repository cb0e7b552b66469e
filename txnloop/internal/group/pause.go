package group

import (
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// kgo drops what it has fetched for a partition that is paused at the poll. And the poll that takes the last record of a
// response starts the next fetch, for all partitions that are not paused. To lose nothing, a partition is therefore
// paused in kgo only while kgo holds none of its records: right after the poll that has taken the last.
//
// For the last partition of a response, that races with the next fetch. If the fetch wins, the partition is resumed when
// its records arrive, and paused again after them.

// pauseState is the kind of pause that the scheduler has requested for a partition.
type pauseState uint8

const (
	notPaused      pauseState = iota
	pausedKeeping             // polls still return the records that kgo has fetched
	pausedDropping            // kgo drops the records that it has fetched
)

// maxLateParts is how many parts are kept for a partition after its pause. The next is dropped, which ends the races.
const maxLateParts = 8

// pausing is the pause state of an assignment. Source.mu guards it, but OnFetchRecordBuffered also uses the atomic
// fields without that lock.
type pausing struct {
	pause         pauseState
	lateParts     int          // how many parts have arrived while kgo had the partition paused, since setPause
	isPausedInKgo atomic.Bool  // the partition is paused with PauseFetchPartitions
	bufferedTo    atomic.Int64 // the offset after the last record that kgo has fetched; 0 after a rewind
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

// setPause changes the kind of a's pause, and applies it. ms.mu is held.
func (ms *membership) setPause(a *assignment, to pauseState) {
	a.pause = to
	a.lateParts = 0
	ms.applyPause(a)
}

// applyPause pauses or resumes a partition in kgo to match a.pause. It must be called again whenever a's records may
// have left kgo. ms.mu is held.
func (ms *membership) applyPause(a *assignment) {
	hasNothingToKeep := a.pause == pausedKeeping && !a.isInKgo()
	ms.setPausedInKgo(a, a.pause == pausedDropping || hasNothingToKeep)
}

// isInKgo reports whether kgo holds records of the partition that no poll has taken.
func (a *assignment) isInKgo() bool { return a.bufferedTo.Load() > max(0, a.next) }

func (ms *membership) setPausedInKgo(a *assignment, paused bool) {
	wasPaused := a.isPausedInKgo.Swap(paused)
	if paused == wasPaused {
		return
	}
	partition := map[string][]int32{a.id.Topic: {a.id.Index}}
	if paused {
		ms.cl.PauseFetchPartitions(partition)
	} else {
		ms.cl.ResumeFetchPartitions(partition)
	}
}

// OnFetchRecordBuffered records how far kgo has fetched a partition, before a poll can take the record. It resumes a
// partition whose late part must be kept.
func (h hooks) OnFetchRecordBuffered(r *kgo.Record) {
	ms := h.ms
	a := ms.lastBuffered.Load()
	isSamePartition := a != nil && a.id.Index == r.Partition && a.id.Topic == r.Topic
	if isSamePartition && !a.isPausedInKgo.Load() {
		a.bufferedTo.Store(r.Offset + 1)
		return
	}
	ms.mu.Lock()
	defer ms.mu.Unlock()
	a = ms.owned.partitions[partitionKey{r.Topic, r.Partition}]
	if a == nil {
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

// ResumeFetch undoes PauseFetch.
func (s *Source) ResumeFetch(id scheduler.PartitionID) {
	s.withAssignment(id, func(ms *membership, a *assignment) {
		ms.setPause(a, notPaused)
		a.waitingSince = time.Now() // or a health check could count the pause as a wait for the broker
		if a.rewindTo != nil {
			ms.mustRewind = true
			ms.interrupt()
		}
	})
}
