package scorecard_test

import (
	"maps"
	"runtime"
	"slices"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// scores returns the metrics of a run that has committed all records.
func (r *run) scores(heapGrowth int64) scores {
	r.mu.Lock()
	defer r.mu.Unlock()
	var took time.Duration
	var delays []time.Duration // of the records that were written while the loop ran
	for id, h := range r.histories {
		committedAt := h.committed.Sub(r.firstCall)
		took = max(took, committedAt)
		if in := r.inputs[id]; in.writtenAt > 0 {
			delays = append(delays, committedAt-in.writtenAt)
		}
	}
	s := scores{
		speed:      r.leastTime(r.inputs).Seconds() / took.Seconds(),
		fetched:    float64(r.loopTraffic.fetched.Load()) / float64(r.writerTraffic.produced.Load()),
		delay:      notMeasured,
		repeated:   notMeasured,
		buffer:     float64(r.peakBufferedBytes()) / float64(r.members*r.bufferBytes()),
		requests:   float64(r.loopTraffic.requests.Load()),
		heap:       float64(heapGrowth) / float64(r.members*r.bufferBytes()),
		standstill: r.longestStandstill().Seconds(),
		fetches:    notMeasured,
		p50:        notMeasured,
		p99:        notMeasured,
	}
	slices.Sort(delays)
	if len(delays) > 0 {
		s[delay] = delays[len(delays)-1].Seconds()
	}
	if r.keepsUp {
		s[fetches] = float64(r.loopTraffic.fetches.Load()) / float64(r.loopTraffic.transactions.Load())
		s[p50] = float64(delays[len(delays)/2]) / float64(ms)
		s[p99] = float64(delays[len(delays)*99/100]) / float64(ms)
	}
	return s
}

// peakBufferedBytes counts each record from its last poll to its commit. The loop does not report when it
// evicts a record, so counting from the first poll would include records that it no longer holds.
func (r *run) peakBufferedBytes() (peak int) {
	changes := make(map[time.Duration]int)
	for id, h := range r.histories {
		require.False(r.t, h.lastPolled.IsZero(), "the hook sees each polled record")
		if h.lastPolled.Before(h.committed) { // a restart or rebalance may poll a committed record again
			changes[h.lastPolled.Sub(r.firstCall)] += r.inputs[id].bufferedBytes()
			changes[h.committed.Sub(r.firstCall)] -= r.inputs[id].bufferedBytes()
		}
	}
	held := 0
	for _, at := range slices.Sorted(maps.Keys(changes)) {
		held += changes[at]
		peak = max(peak, held)
	}
	return peak
}

// longestStandstill returns the longest time for which a partition's oldest record could run, and was not committed.
func (r *run) longestStandstill() (longest time.Duration) {
	advancedAt := make(map[int32]time.Duration)
	for id, in := range r.inputs {
		committedAt := r.histories[id].committed.Sub(r.firstCall)
		waitingSince := max(advancedAt[in.partition], in.runnableAt())
		longest = max(longest, committedAt-waitingSince)
		advancedAt[in.partition] = max(advancedAt[in.partition], committedAt)
	}
	return longest
}

// liveHeap returns the size of the process's reachable objects, once all other goroutines wait.
func liveHeap() int64 {
	synctest.Wait()
	runtime.GC()
	runtime.GC() // the second collection empties each sync.Pool
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
