package scheduler

import "container/heap"

// Record is a fetched record. The source sets the exported fields.
type Record[R comparable] struct {
	Value       R
	Offset      int64
	LeaderEpoch int32
	Size        int32

	seq       uint64 // its place in the order of fetching
	partition *partition[R]
	next      *Record[R] // in the partition
	successor *Record[R] // the next record that must wait for this one
	call      *Call[R]   // nil while queued
	retry     *retry[R]  // nil unless it has failed
	cause     *error     // why it was last requeued
	chain     *chain     // with ByKey
	token     uint64     // issued for its success; see tokens

	place        uint32 // in its chain
	index        int32  // in its queue
	state        state
	queue        queueID
	waits        bool // its predecessor is not processed
	bulk         bulk
	isDetached   bool
	isSpare      bool
	failedProbes uint8 // since it last succeeded

	// Untouched means that a share group's record is in its first delivery and has not run.
	Untouched bool
}

type state uint8

const (
	removed state = iota
	queued
	running
	processed
	committing
	releasing
)

func (r *Record[R]) isProcessed() bool { return r.state == processed || r.state == committing }

func (r *Record[R]) after() Position { return Position{r.Offset + 1, r.LeaderEpoch} }

func (s *Scheduler[R]) setState(r *Record[R], to state) {
	switch {
	case r.state == queued && to != queued:
		s.unlist(r)
		s.queued--
		r.partition.queued--
	case r.state != queued && to == queued:
		s.queued++
		r.partition.queued++
	}
	r.state = to
}

// queueID says where a queued record is listed. One that waits for its predecessor is not.
type queueID uint8

const (
	unlisted  queueID = iota
	fresh             // has not failed
	split             // is in a batch that has failed
	delayed           // has a backoff of its own
	condemned         // is to be dead-lettered without a call
	parked            // may not run until something else changes
)

const numQueues = parked

// queue is a heap of records: by the end of their backoff, and then the oldest first.
type queue[R comparable] []*Record[R]

func (q queue[R]) Len() int { return len(q) }

func (q queue[R]) Less(i, j int) bool {
	a, b := q[i], q[j]
	if a.queue == delayed && !a.retry.due.Equal(b.retry.due) {
		return a.retry.due.Before(b.retry.due)
	}
	return a.seq < b.seq
}

func (q queue[R]) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].index, q[j].index = int32(i), int32(j)
}

func (q *queue[R]) Push(x any) {
	r := x.(*Record[R])
	r.index = int32(len(*q))
	*q = append(*q, r)
}

func (q *queue[R]) Pop() any {
	last := len(*q) - 1
	r := (*q)[last]
	(*q)[last], *q = nil, (*q)[:last]
	return r
}

// list makes a record available to calls, if it is queued and its turn has come.
func (s *Scheduler[R]) list(r *Record[R]) {
	if r.state != queued || r.waits || r.queue != unlisted || r == s.reserve || r.isSpare {
		return
	}
	switch g := r.retry; {
	case g == nil:
		r.queue = fresh
	case g.unwritable:
		return
	case g.notice != nil:
		r.queue = condemned
	case g.due.IsZero():
		r.queue = split
	default:
		r.queue = delayed
		g.line.enter(s.active)
	}
	p := r.partition
	p.lead.hasNoRival = false
	if heap.Push(&p.queues[r.queue], r); len(p.queues[r.queue]) == 1 {
		s.turns.join(r.queue, p)
	}
	s.turns.update(p)
}

func (s *Scheduler[R]) unlist(r *Record[R]) {
	if p, id := r.partition, r.queue; r.isListed() {
		if id == delayed {
			r.retry.line.leave(s.active)
		}
		if heap.Remove(&p.queues[id], int(r.index)); len(p.queues[id]) == 0 {
			s.turns.leave(id, p)
		}
		s.turns.update(p)
	}
	r.queue = unlisted
}

func (r *Record[R]) isListed() bool { return r.queue != unlisted && r.queue != parked }

// firstRunnable returns the first record in one of p's queues if it may run now. It parks those that
// would hold up the records behind them.
func (s *Scheduler[R]) firstRunnable(p *partition[R], id queueID) *Record[R] {
	mayWait := !s.paused || len(s.running) > 0 // see settlePause
	if mayWait && s.isBraked(p, id) || id == fresh && (s.batch.isWaiting || s.turns.waitsForBisection(p, s.hasCome)) {
		return nil
	}
	for len(p.queues[id]) > 0 {
		r := p.queues[id][0]
		switch {
		case !s.mayRun(r):
		case id == delayed && mayWait && !s.hasCome(r.retry.due), id == fresh && s.followsWaitForRoom(r):
			return nil
		case id == fresh && s.cfg.Ordering == ByKey && !s.isDraining(p) && !s.commitsPastGaps(p):
			return p.lead.choose(r, s.cfg.Concurrency, s.now, s.mayOvertake)
		default:
			return r
		}
		s.unlist(r)
		r.queue = parked
		p.parked = append(p.parked, r)
	}
	return nil
}

func (s *Scheduler[R]) mayOvertake(r *Record[R]) bool { return s.mayRun(r) && !s.followsWaitForRoom(r) }

// unpark lists the parked records that may be able to run now.
func (s *Scheduler[R]) unpark() {
	relist := func(r *Record[R]) {
		if r != nil && r.queue == parked {
			r.queue = unlisted
			s.list(r)
		}
	}
	for _, p := range s.partitions {
		if len(p.parked) == 0 {
			continue
		}
		if s.holdsTooMuchOutput(p) {
			relist(p.head)
			continue
		}
		for _, r := range p.parked {
			relist(r)
		}
		p.parked = nil
	}
}
