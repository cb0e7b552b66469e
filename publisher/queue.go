package publisher

import (
	"slices"
	"sync"
)

const (
	// maxGroupBytes limits a group, and with it the work that a failure repeats. A larger call runs alone.
	maxGroupBytes = 512 << 10
	// recordOverhead is added to the size of each record, so that maxGroupBytes also limits their number.
	recordOverhead = 128
)

// queue forms groups of calls. It has no timer: a call waits only while maxRunning groups are running, and the calls
// that have arrived meanwhile become the next group. Groups thus grow with the load.
type queue struct {
	// run runs a group. It calls makeRoom, at least once, when the group no longer counts as running.
	run        func(group []*call, makeRoom func())
	maxRunning int

	mu      sync.Mutex // guards what follows
	waiting []*call    // oldest first
	running int
}

// add queues c, and starts it immediately if there is room.
func (q *queue) add(c *call) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, c)
	q.startGroupsLocked()
}

// remove takes c out of the queue. It returns false if c is not there, because it is in an attempt or has its result.
func (q *queue) remove(c *call) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.waiting, c)
	if i < 0 {
		return false
	}
	q.waiting = slices.Delete(q.waiting, i, i+1)
	return true
}

func (q *queue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting)
}

func (q *queue) makeRoom() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.running--
	q.startGroupsLocked()
}

func (q *queue) startGroupsLocked() {
	for q.running < q.maxRunning && len(q.waiting) > 0 {
		n := groupLen(q.waiting)
		group := slices.Clone(q.waiting[:n])
		q.waiting = slices.Delete(q.waiting, 0, n)
		q.running++
		go q.run(group, sync.OnceFunc(q.makeRoom))
	}
}

// groupLen returns how many of the first calls form a group. That is at least one.
func groupLen(calls []*call) int {
	bytes := int64(0)
	for i, c := range calls {
		bytes += c.bytes + recordOverhead*int64(len(c.records))
		if bytes > maxGroupBytes {
			return max(i, 1)
		}
	}
	return len(calls)
}
