package txnsession

import (
	"runtime"
	"sync"
	"weak"

	"github.com/twmb/franz-go/pkg/kgo"
)

// kgo stores a new generation as soon as it joins. A cooperative member keeps its
// positions until after SyncGroup, which is safe as long as its partitions only move in
// the following generation. There are two exceptions:
//
//   - A static member stays in the group if it misses a rebalance. Others may own its
//     partitions when it joins again, or may have processed and returned them.
//   - If the group falls back to an eager balancer, partitions move immediately. Those
//     that stay restart at the committed offset, without another generation.
//
// The broker compares only the generation and would accept the duplicates. For such a
// consumer, PolledBy divides each partition's polls into runs, and SendOffsets verifies
// each run once.
//
// Rejecting such consumers would break released programs, and verifying every SendOffsets would add two
// round trips to each.

// run is a series of polls that read a partition forward in one generation. The
// tracker's mu guards the fields that change.
type run struct {
	start    int64 // the first offset polled
	expected int64 // a committed offset that the consumer went behind deliberately, or -1

	next      int64           // the offset after the last poll
	verified  bool            // the member owns the partition, and nothing from start on was committed
	restarted bool            // the position was reset, and a later run has the same records
	committed kgo.EpochOffset // set if the group's offset was found to be past start
}

// runTracker holds the current runs of one consumer. It must not refer to the kgo client,
// which could then never be collected.
type runTracker struct {
	mayRestart bool // the consumer has an eager balancer

	mu         sync.Mutex
	member     string              // the consumer's member ID at its last poll
	generation int32               // its generation at that poll
	runs       map[partition]*run  // the current run of each partition, in that generation
	skippedTo  map[partition]int64 // the committed offset that Rewind last skipped to
}

// trackers maps a weak.Pointer[kgo.Client] to its *runTracker. A consumer may be used with
// several sessions, so a session cannot hold it.
var trackers sync.Map

// trackerOf returns the tracker of cl, or nil if its generation is sufficient proof of
// ownership.
func trackerOf(cl *kgo.Client, static bool) *runTracker {
	var cooperative, eager bool
	for _, b := range balancersOf(cl) {
		if b.IsCooperative() {
			cooperative = true
		} else {
			eager = true
		}
	}
	mayKeepLostPartitions := cooperative && (static || eager)
	if !mayKeepLostPartitions {
		return nil
	}
	key := weak.Make(cl)
	if tr, ok := trackers.Load(key); ok {
		return tr.(*runTracker)
	}
	tr, existed := trackers.LoadOrStore(key, &runTracker{mayRestart: eager})
	if !existed {
		runtime.AddCleanup(cl, func(key any) { trackers.Delete(key) }, any(key))
	}
	return tr.(*runTracker)
}

func balancersOf(cl *kgo.Client) []kgo.GroupBalancer {
	balancers, _ := cl.OptValue(kgo.Balancers).([]kgo.GroupBalancer)
	return balancers
}

// pollRuns are the runs that the records of one poll belong to.
type pollRuns struct {
	*runTracker
	of map[partition]*run // the run of each partition in the poll
}

// add assigns each partition of p to its current run, or to a new one.
func (tr *runTracker) add(p Polled, at positions) *pollRuns {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	hasRebalanced := tr.member != p.Group.MemberID || tr.generation != p.Group.Generation
	if hasRebalanced || tr.runs == nil {
		tr.member = p.Group.MemberID
		tr.generation = p.Group.Generation
		tr.runs = make(map[partition]*run)
	}
	poll := &pollRuns{tr, make(map[partition]*run)}
	for topic, parts := range p.first {
		for part, first := range parts {
			key := partition{Topic: topic, Index: part}
			r := tr.runs[key]
			if r != nil && tr.mayRestart && first.Offset < r.next {
				r.restarted = true
				r = nil
			}
			if r == nil {
				r = &run{start: first.Offset, expected: -1}
				// kgo knew this offset, so the application or an offset reset moved the position.
				if _, moved := at.of(topic, part); moved {
					r.expected = at.committedOffset(topic, part).Offset
				}
				tr.runs[key] = r
			}
			r.next = p.Offsets[topic][part].Offset
			poll.of[key] = r
		}
	}
	return poll
}

// unverified returns the runs of call's partitions that have yet to be verified. It fails
// if one has restarted.
func (p *pollRuns) unverified(call *offsetsCall) (map[partition]*run, error) {
	if p == nil {
		return nil, nil //nolint:nilnil // a nil map has no runs
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	runs := make(map[partition]*run)
	for key, r := range p.of {
		_, sent := call.offsets[key.Topic][key.Index]
		switch {
		case sent && r.restarted:
			return nil, errRestarted
		case sent && !r.verified:
			runs[key] = r
		}
	}
	return runs, nil
}

// verify marks r as verified unless the group's offset shows that some of its records have
// been processed. It reports whether r is verified.
func (tr *runTracker) verify(key partition, r *run, committed kgo.EpochOffset) bool {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	isBehind := committed.Offset > r.start
	isDeliberate := committed.Offset == r.expected
	// If the consumer is behind an offset to which Rewind has already skipped, kgo has reset its position, as
	// when the offset is out of range. Another skip would repeat that forever.
	wasReset := committed.Offset == tr.skippedTo[key]
	if isBehind && !isDeliberate && !wasReset {
		r.committed = committed
		return false
	}
	r.verified = true
	return true
}

// rewind returns where to continue instead of first, which is the same unless the group
// has committed a later offset.
func (p *pollRuns) rewind(key partition, first kgo.EpochOffset, at positions) kgo.EpochOffset {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.of[key]
	if r == nil {
		return first // the caller has replaced Polled.Group
	}
	to := first
	if r.committed.Offset > to.Offset {
		to = r.committed
		if p.skippedTo == nil {
			p.skippedTo = make(map[partition]int64)
		}
		p.skippedTo[key] = to.Offset
	}
	// kgo may have fetched the offset again since the poll. The next run would take going
	// behind it as deliberate.
	if now := at.committedOffset(key.Topic, key.Index); now.Offset != r.expected && now.Offset > to.Offset {
		to = now
	}
	r.next = to.Offset
	if !r.verified && p.runs[key] == r { // the next poll begins a new run
		delete(p.runs, key)
	}
	return to
}
