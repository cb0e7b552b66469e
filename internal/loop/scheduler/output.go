package scheduler

import "slices"

// growing bounds the output of concurrent calls while they run (rule 12).
//
// Suppose that sixteen calls each produce 40 MB. If output counted only once its call has returned,
// they would hold 640 MB. So a call requests room as its output grows, and waits while output takes
// half of MaxBytes. Sixteen calls that each hold a part would then wait for each other, so one call at
// a time may overdraw. It must be one that can be committed when it returns.
//
// A record whose output is too large even for that is called again, alone in a transaction that it
// writes to while it runs.
type growing[R comparable] struct {
	needRoom  []*Call[R]
	overdrawn *Call[R]
	alone     *Call[R]
}

func (s *Scheduler[R]) roomRequested(e RoomRequested[R]) {
	if c := e.Call; c.state == callRunning {
		c.wanted, s.needRoom = e.Bytes, append(s.needRoom, c)
		c.roomWait.begin(s.now.Sub(c.Began))
	}
}

// grantRoom lets calls continue, and undoes those whose wait might not end. That is known only after
// all calls that can start have started.
func (s *Scheduler[R]) grantRoom(afterCalls bool) {
	if c := s.overdrawn; c != nil && (c.state == callFinished || c.state == callProcessed && !s.isCommittable(c)) {
		s.overdrawn = nil
	}
	s.needRoom = slices.DeleteFunc(s.needRoom, func(c *Call[R]) bool {
		switch {
		case c.state != callRunning:
			return true
		case c == s.overdrawn || s.output-s.reservedOutput()+c.wanted <= s.cfg.MaxBytes/2:
		case s.overdrawn == nil && (c.Probe || s.isCommittable(c)):
			s.overdrawn = c
		case !afterCalls || s.mayWaitForRoom(c):
			return false
		default:
			for _, r := range c.records {
				r.bulk = max(r.bulk, needsRoom)
			}
			s.undo(c)
			return true
		}
		c.roomWait.end(s.now.Sub(c.Began))
		c.output += c.wanted
		s.holdOutput(c, c.wanted)
		s.emit(GrantRoom[R]{Call: c})
		return true
	})
}

// isCommittable reports whether the commit of a concurrent call waits for no other call.
func (s *Scheduler[R]) isCommittable(c *Call[R]) bool {
	if len(c.records) == 0 {
		return true
	}
	r := c.records[0]
	return r != s.reserve && (s.followsNoRecord(r) || s.commitsPastGaps(r.partition))
}

func (s *Scheduler[R]) followsNoRecord(r *Record[R]) bool {
	return !s.cfg.isOrdered() || r == r.partition.head
}

// mayWaitForRoom is false behind a record that is failing, or that needs the waiting call's place to
// start. The time limit is for a handler that holds a lock which the overdrawn call needs.
func (s *Scheduler[R]) mayWaitForRoom(c *Call[R]) bool {
	isBlocked := !c.Probe && !s.isCommittable(c) && c.records[0].partition.head.state == queued
	return !isBlocked && !s.hasCome(c.Began.Add(s.cfg.CallTimeout/4*3))
}

// followsWaitForRoom keeps the calls of one partition from taking up all of Concurrency while they wait.
func (s *Scheduler[R]) followsWaitForRoom(r *Record[R]) bool {
	return slices.ContainsFunc(s.needRoom, func(c *Call[R]) bool {
		return len(c.records) > 0 && c.records[0].partition == r.partition && c.records[0].seq < r.seq
	})
}

// bulk is what an earlier call has shown about the size of a record's output.
type bulk uint8

const (
	needsRoom        bulk = iota + 1 // it was undone while it waited for room
	needsTransaction                 // it is too large to hold
)

// mayRunBulky reports whether a record with a bulk would get further than the last time.
func (s *Scheduler[R]) mayRunBulky(r *Record[R]) bool {
	isFirst := s.followsNoRecord(r) || s.commitsPastGaps(r.partition) && r.isFirstOfKey()
	isCanceled := slices.ContainsFunc(s.running, func(c *Call[R]) bool { return slices.Contains(c.records, r) }) // rule 1
	return isFirst && !isCanceled && (r.bulk == needsRoom || s.alone == nil)
}

func (r *Record[R]) isFirstOfKey() bool {
	for before := r.partition.head; r.chain != nil && before != r; before = before.next {
		if before.chain == r.chain {
			return false
		}
	}
	return true
}

// endAlone lets the next large record run once the last one's call is finished.
func (s *Scheduler[R]) endAlone() {
	if s.alone != nil && s.alone.state == callFinished {
		s.alone = nil
		s.unpark()
	}
}

// commitAlone commits the transaction that a large record's call has written to.
func (s *Scheduler[R]) commitAlone() {
	c := s.alone
	if !s.fitsPastGaps(c.records[0].partition, c.records) {
		c.records[0].partition.isFull = true
		s.undo(c)
		s.begin(opAbort, Abort{})
		return
	}
	s.done = without(s.done, c)
	s.countPending()
	s.commitCalls([]*Call[R]{c})
}
