package scheduler

import (
	"slices"
	"time"
)

// outputRoom bounds the output of concurrent calls while they run (rule 12).
//
// Suppose that sixteen calls each produce 40 MB. If output counted only once its call has returned,
// they would hold 640 MB. So a call requests room as its output grows, and waits while output takes
// half of MaxBytes. Sixteen calls that each hold a part would then wait for each other, so one call at
// a time may overdraw. It must be one that can be committed when it returns.
//
// A record whose output is too large even for that is called again, alone in a transaction that it
// writes to while it runs.
type outputRoom[R comparable] struct {
	waiting   []*Call[R] // the calls that wait for a [GrantRoom], in the order of their requests
	overdrawn *Call[R]   // the call that may exceed the limit; nil if there is none
	alone     *Call[R]   // the unfinished call with [Call.Alone]; nil if there is none
}

// request makes a running call wait for room for some more bytes.
func (o *outputRoom[R]) request(c *Call[R], bytes int64, now time.Time) {
	if c.state != callRunning {
		return
	}
	c.wanted = bytes
	c.roomWait.begin(now.Sub(c.Began))
	o.waiting = append(o.waiting, c)
}

// settleRequests calls settle for each waiting call, and forgets the requests for which it returns true.
func (o *outputRoom[R]) settleRequests(settle func(*Call[R]) bool) {
	o.waiting = slices.DeleteFunc(o.waiting, settle)
}

func (o *outputRoom[R]) beginOverdraft(c *Call[R]) { o.overdrawn = c }

func (o *outputRoom[R]) endOverdraft() { o.overdrawn = nil }

func (o *outputRoom[R]) beginAlone(c *Call[R]) { o.alone = c }

func (o *outputRoom[R]) endAlone() { o.alone = nil }

// roomWait is how long a call has waited for room for its output, which its record's clock leaves out. Its
// methods take the age of the call.
type roomWait struct {
	total     time.Duration // the sum of the waits that have ended
	from      time.Duration // the age of the call when the latest wait began
	isWaiting bool
}

func (w *roomWait) begin(age time.Duration) {
	w.end(age)
	w.from = age
	w.isWaiting = true
}

func (w *roomWait) end(age time.Duration) {
	if w.isWaiting {
		w.total += age - w.from
		w.isWaiting = false
	}
}

// grantRoom lets calls continue, and undoes those whose wait might not end. That is known only after
// all calls that can start have started. haveCallsStarted is beforeCalls or afterCalls.
func (s *Scheduler[R]) grantRoom(haveCallsStarted bool) {
	if c := s.outputRoom.overdrawn; c != nil {
		waitsBehindGap := c.state == callProcessed && !s.isCommittable(c)
		if c.state == callFinished || waitsBehindGap {
			s.outputRoom.endOverdraft()
		}
	}
	s.outputRoom.settleRequests(func(c *Call[R]) bool { return s.settleRoomRequest(c, haveCallsStarted) })
}

// settleRoomRequest grants the room that c wants, or undoes c. It reports false if c keeps waiting instead.
func (s *Scheduler[R]) settleRoomRequest(c *Call[R], haveCallsStarted bool) bool {
	if c.state != callRunning {
		return true
	}
	overdrawn := s.outputRoom.overdrawn
	fits := s.buffer.output-s.reserve.output()+c.wanted <= s.cfg.MaxBytes/2
	mayOverdraw := c.Probe || s.isCommittable(c)
	switch {
	case fits || c == overdrawn:
		s.grantWanted(c)
	case overdrawn == nil && mayOverdraw:
		s.outputRoom.beginOverdraft(c)
		s.grantWanted(c)
	case !haveCallsStarted || s.mayWaitForRoom(c):
		return false
	default:
		for _, r := range c.records {
			r.outputNeed = max(r.outputNeed, needsRoom)
		}
		s.undo(c)
	}
	return true
}

// grantWanted counts the bytes that c wants as its output, and lets it continue.
func (s *Scheduler[R]) grantWanted(c *Call[R]) {
	c.roomWait.end(s.clock.now.Sub(c.Began))
	c.output += c.wanted
	s.holdOutput(c, c.wanted)
	s.emit(GrantRoom[R]{Call: c})
}

// isCommittable reports whether the commit of a concurrent call waits for no other call.
func (s *Scheduler[R]) isCommittable(c *Call[R]) bool {
	if len(c.records) == 0 {
		return true
	}
	r := c.records[0]
	return r != s.reserve.record && (s.followsNoRecord(r) || s.commitsPastGaps(r.partition))
}

// followsNoRecord reports whether no other record must be committed before r, even without commits past gaps.
func (s *Scheduler[R]) followsNoRecord(r *Record[R]) bool {
	return !s.cfg.isOrdered() || r == r.partition.head
}

// mayWaitForRoom reports whether c's wait for room can be expected to end. It cannot behind a record that is failing, or that
// needs the waiting call's place to start. The time limit is for a handler that holds a lock which the overdrawn call needs.
func (s *Scheduler[R]) mayWaitForRoom(c *Call[R]) bool {
	isBlocked := !c.Probe && !s.isCommittable(c) && c.records[0].partition.head.state == queued
	return !isBlocked && !s.clock.dueOrWake(c.Began.Add(s.cfg.CallTimeout/4*3))
}

// followsWaitForRoom reports whether the call of an earlier record of r's partition waits for room. r must not start then,
// or the calls of one partition would take up all of Concurrency while they wait.
func (s *Scheduler[R]) followsWaitForRoom(r *Record[R]) bool {
	return slices.ContainsFunc(s.outputRoom.waiting, func(c *Call[R]) bool {
		return len(c.records) > 0 && c.records[0].partition == r.partition && c.records[0].seq < r.seq
	})
}

// outputNeed is what an earlier call has shown about the size of a record's output. It is 0 for most records.
type outputNeed uint8

const (
	needsRoom        outputNeed = iota + 1 // the call was undone while it waited for room
	needsTransaction                       // the output is too large to hold
)

// isTooBulky reports whether r has an outputNeed, and would get no further now than the last time.
func (s *Scheduler[R]) isTooBulky(r *Record[R]) bool {
	if r.outputNeed == 0 {
		return false
	}
	isCommittable := s.followsNoRecord(r) || s.commitsPastGaps(r.partition) && r.isFirstOfKey()
	isStillInCall := slices.ContainsFunc(s.calls.running, func(c *Call[R]) bool { return slices.Contains(c.records, r) }) // rule 1
	waitsForOtherAlone := r.outputNeed == needsTransaction && s.outputRoom.alone != nil
	return !isCommittable || isStillInCall || waitsForOtherAlone
}

// isFirstOfKey reports whether no buffered record with r's key precedes r.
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
	if s.outputRoom.alone != nil && s.outputRoom.alone.state == callFinished {
		s.outputRoom.endAlone()
		s.unpark()
	}
}

// commitAlone commits the transaction that a large record's call has written to. It aborts instead if the record follows a
// gap, and its range would not fit.
func (s *Scheduler[R]) commitAlone() {
	c := s.outputRoom.alone
	p := c.records[0].partition
	if !s.fitsPastGaps(p, c.records) {
		p.gaps.noteFull()
		s.undo(c)
		s.begin(opAbort, Abort{})
		return
	}
	s.pending.remove(c)
	s.commitCalls([]*Call[R]{c})
}
