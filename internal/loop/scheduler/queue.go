package scheduler

import "container/heap"

// queueID says where a queued record is listed.
type queueID uint8

const (
	unlisted  queueID = iota // the record is in no queue, as when it waits for its predecessor
	fresh                    // the record has not failed
	split                    // the record was in a batch that has failed
	delayed                  // the record has a backoff of its own
	condemned                // the record is to be dead-lettered without a call
	parked                   // the record was taken out of its queue, and may not run until something else changes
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
	(*q)[last] = nil
	*q = (*q)[:last]
	return r
}

// list makes a record available to calls, if it is queued and its turn has come.
func (s *Scheduler[R]) list(r *Record[R]) {
	isReady := r.state == queued && !r.waits
	isHeldBack := r == s.reserve.record || r.isSpare
	if !isReady || isHeldBack || r.queue != unlisted {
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
		g.history.line.enter(s.evidence.active)
	}
	p := r.partition
	p.lead.allowRivals()
	heap.Push(&p.queues[r.queue], r)
	if len(p.queues[r.queue]) == 1 {
		s.turns.join(r.queue, p)
	}
	s.turns.update(p)
}

// unlist takes a record out of its queue, if it is in one. A parked record is no longer parked.
func (s *Scheduler[R]) unlist(r *Record[R]) {
	if r.isListed() {
		p, id := r.partition, r.queue
		if id == delayed {
			r.retry.history.line.leave(s.evidence.active)
		}
		heap.Remove(&p.queues[id], int(r.index))
		if len(p.queues[id]) == 0 {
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
	// A pause is final once no call runs (see settlePause), so its drain cannot wait for a backoff then.
	honorsBackoffs := !s.pause.isActive || len(s.calls.running) > 0
	if honorsBackoffs && s.isBraked(p, id) {
		return nil
	}
	if id == fresh && s.holdsBackFresh(p) {
		return nil
	}
	for len(p.queues[id]) > 0 {
		r := p.queues[id][0]
		switch {
		case !s.mayRun(r):
			s.park(r)
		case id == delayed && honorsBackoffs && !s.clock.dueOrWake(r.retry.due):
			return nil
		case id == fresh && s.followsWaitForRoom(r):
			return nil
		case id == fresh && s.limitsKeyLead(p):
			return p.lead.choose(r, s.cfg.Concurrency, s.clock.now, s.mayOvertake)
		default:
			return r
		}
	}
	return nil
}

// holdsBackFresh reports whether p's fresh records wait for a full batch, or for the bisection of a failed one.
func (s *Scheduler[R]) holdsBackFresh(p *partition[R]) bool {
	return s.batch.isWaiting || s.turns.waitsForBisection(p, &s.clock)
}

// limitsKeyLead reports whether [keyLead] applies to p.
func (s *Scheduler[R]) limitsKeyLead(p *partition[R]) bool {
	return s.cfg.Ordering == ByKey && !s.isDraining(p) && !s.commitsPastGaps(p)
}

// mayOvertake reports whether r may start in place of the first record of its queue.
func (s *Scheduler[R]) mayOvertake(r *Record[R]) bool { return s.mayRun(r) && !s.followsWaitForRoom(r) }

// park takes a record out of its queue until unpark.
func (s *Scheduler[R]) park(r *Record[R]) {
	s.unlist(r)
	r.queue = parked
	r.partition.parked = append(r.partition.parked, r)
}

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
