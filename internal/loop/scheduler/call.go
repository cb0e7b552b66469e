package scheduler

import (
	"slices"
	"time"
)

// Call is one call of the application. A call that only dead-letters its records is never started,
// and first appears in a [Commit].
type Call[R comparable] struct {
	// These are set before StartCall and never change.
	Records []R
	Began   time.Time
	// Probe means that the call only tests whether its record succeeds.
	Probe bool
	// IsEvidence means that [Search] compares failing records with the call's. It learns nothing from those
	// that the application acknowledges itself and marks with [Remove].
	IsEvidence bool
	// Repeat means that some of the records were in an earlier call.
	Repeat bool
	// Alone means that a concurrent call may join a transaction, which then has no other call.
	Alone bool
	// Failures has how often each record has failed alone or as the culprit, if it has.
	Failures map[R]int

	// These are set before the call appears in a Write, WriteAhead or Commit and never change.
	Accepted []R
	Rejected []Rejection[R]
	Notice   *Failure
	// DeadLetterOnly means that the application was not called.
	DeadLetterOnly bool
	// LastDelivery means that a share group will not deliver the records again, locked or not.
	LastDelivery bool

	seq              uint64
	state            callState
	records          []*Record[R]
	bytes            int64     // of the input
	output           int64     // bytes held
	wanted           int64     // bytes of its last request for room
	isRotation       bool      // see rotate
	isShort          bool      // see leavesOutBacklog
	wasBatched       bool      // its records have waited for BatchWait
	tag              *retry[R] // only calls with the same tag share a transaction
	written          bool      // the open transaction has some of its output
	counted          bool      // as evidence of success
	hasSpare         bool      // see spares
	repeatsCommitted bool      // see repeats

	hasTableWrites bool // it is processed, and no transaction has taken the values that it has written

	roomWait     roomWait
	skipped      map[R]bool // of Accepted
	peekedOffset int64
	peekedBehind R

	overdue, expelled bool
	sawRebalance      bool
}

type callState uint8

const (
	callRunning  callState = iota
	callCanceled           // still running, but undone
	callReturned
	callProcessed
	callAhead // written to the transaction after the one that is being committed
	callCommitting
	callFinished
)

type calls[R comparable] struct {
	running   []*Call[R] // oldest first
	exclusive []*Call[R] // running calls beside which no other may start in their partitions
	joining   *Call[R]   // waits for a Write
	hasJoined bool       // some call has joined its transaction early
	lastQueue queueID    // of the last call
}

// IsSkipped reports whether one of the Accepted records has [Mark.Skipped].
func (c *Call[R]) IsSkipped(value R) bool { return c.skipped[value] }

// hasPartition reports whether the call has a record of any assignment of p.
func (c *Call[R]) hasPartition(p *partition[R]) bool {
	return slices.ContainsFunc(c.records, func(r *Record[R]) bool {
		return r.partition.id.Index == p.id.Index && r.partition.id.Topic == p.id.Topic
	})
}

func (s *Scheduler[R]) startCalls() {
	s.startDeadLetters()
	for s.canStartCall() && !s.waitsForSolo() && (s.startSolo() || s.startProbe() || s.startCall()) {
		if s.cfg.isSerial() {
			s.idleAt = s.now.Add(SlowCall)
		} else {
			s.idleAt = time.Time{}
		}
	}
}

func (s *Scheduler[R]) canStartCall() bool {
	isHalted := s.paused && s.pauseUntil.IsZero() || s.frozen || s.stalled
	if isHalted || len(s.running) >= s.cfg.Concurrency || !s.hasCome(s.commitBackoff.until) || !s.policy.mayStartCall() {
		return false
	}
	if !s.cfg.isSerial() {
		return true
	}
	return !s.mustAbort && len(s.trials) == 0 && !(len(s.done) > 0 && s.isCommitDue())
}

func (s *Scheduler[R]) mayRun(r *Record[R]) bool {
	p := r.partition
	switch {
	case p.isRestoring, r.bulk != 0 && !s.mayRunBulky(r):
		return false
	case s.isDraining(p):
		return s.closesGap(r) && !s.isExcluded(p)
	case s.cfg.isSerial():
		return true
	case s.isExcluded(p):
		return false
	}
	// The oldest record always runs, or a full buffer could never be committed.
	return r == p.head || !s.holdsTooMuchOutput(p)
}

// exclude keeps other calls out of the partitions of one that is out of order, until it returns (rule 1).
func (s *Scheduler[R]) exclude(c *Call[R]) {
	if s.cfg.isOrdered() {
		s.exclusive = append(s.exclusive, c)
	}
}

func (s *Scheduler[R]) isExcluded(p *partition[R]) bool {
	return slices.ContainsFunc(s.exclusive, func(c *Call[R]) bool { return c.hasPartition(p) })
}

// startCall reports whether it has started a call.
func (s *Scheduler[R]) startCall() bool {
	first := s.nextRecord()
	if first == nil {
		return false
	}
	id, limit, tag := first.queue, s.callLimit(), s.tagOf(first)
	isReserve := s.wantsReserve()
	if isReserve {
		limit = 1
	}
	if s.cfg.isSerial() && len(s.done) > 0 && (tag != nil || isReserve && s.open) {
		s.commitNow()
		return false
	}
	if id != fresh || !s.turns.slow.hasFailed || s.turns.hasBacklog(first.partition) {
		s.lastQueue = id
	}
	var c *Call[R]
	if id == fresh {
		c = s.takeFresh(first, limit)
		c.wasBatched = s.endBatch()
	} else {
		c = s.newCall(s.takeRetry(first, limit))
	}
	if c.tag = tag; c.records[0].bulk == needsTransaction {
		c.Alone, s.alone = true, c
	}
	s.run(c)
	return true
}

func (s *Scheduler[R]) firstInLine(id queueID) *Record[R] { return s.turns.first(id, s.firstRunnable) }

// nextRecord returns the first record of the next call. The queues take turns, and delayed records
// leave half of the calls to the others, because each failure may last until CallTimeout.
func (s *Scheduler[R]) nextRecord() *Record[R] {
	if s.turns.slow.hasFailed { // a partition that keeps up must not wait for two such calls in a row
		if r := s.firstInLine(fresh); r != nil && !s.turns.hasBacklog(r.partition) {
			return r
		}
	}
	var fallback *Record[R]
	for i := range delayed {
		id := (s.lastQueue+i)%delayed + 1
		switch r := s.firstInLine(id); {
		case r == nil:
		case id != delayed || s.cfg.isSerial() || 2*s.runningRetries() < s.cfg.Concurrency:
			return r
		default:
			fallback = r
		}
	}
	return fallback
}

func (s *Scheduler[R]) runningRetries() (n int) {
	for _, c := range s.running {
		if len(c.records) > 0 && c.records[0].retry != nil {
			n++
		}
	}
	return n
}

func (s *Scheduler[R]) callLimit() int {
	switch {
	case !s.cfg.isSerial():
		return 1 // rule 3
	case s.cfg.MaxPending > 0:
		return max(1, min(s.cfg.MaxRecords, s.cfg.MaxPending-s.pendingRecords))
	}
	return s.cfg.MaxRecords
}

func (s *Scheduler[R]) tagOf(r *Record[R]) *retry[R] {
	if g := r.retry; g != nil && (s.isolatesRetry(g) || g.outputRejected || g.isolated) {
		return g
	}
	return nil
}

// takeFresh returns a call of first, and of the fresh records whose turns follow.
func (s *Scheduler[R]) takeFresh(first *Record[R], limit int) *Call[R] {
	recs := make([]*Record[R], 0, min(limit, s.queued))
	first, isRotation := s.turns.rotate(first, s.now, s.firstRunnable)
	ends, isShort, work := false, false, time.Duration(0)
	for r := first; r != nil && !ends; {
		before := len(recs)
		if recs = s.appendRun(recs, r, limit); len(recs) == limit {
			break
		}
		work += r.partition.recordTime * time.Duration(len(recs)-before)
		if r = s.firstRunnable(r.partition, fresh); r == nil {
			if r = s.firstInLine(fresh); r != nil {
				ends, isShort = s.policy.endsCall(first.partition, r.partition, work)
			}
		}
	}
	c := s.newCall(recs)
	c.isShort, c.isRotation = isShort, isRotation
	return c
}

// takeRetry returns first and the records that have failed with it.
func (s *Scheduler[R]) takeRetry(first *Record[R], limit int) []*Record[R] {
	g := first.retry
	recs := s.appendRun(make([]*Record[R], 0, min(limit, len(g.records))), first, limit)
	for _, r := range g.records {
		if len(recs) == limit {
			break
		}
		if r.retry == g && r.isListed() && (r.queue == condemned || s.mayRun(r)) {
			recs = s.appendRun(recs, r, limit)
		}
	}
	return recs
}

// appendRun takes first and its successors with the same retry, until recs has limit records.
func (s *Scheduler[R]) appendRun(recs []*Record[R], first *Record[R], limit int) []*Record[R] {
	for r := first; r != nil && r.retry == first.retry && r.state == queued && len(recs) < limit; r = r.successor {
		s.setState(r, running)
		recs = append(recs, r)
	}
	return recs
}

func (s *Scheduler[R]) newCall(recs []*Record[R]) *Call[R] {
	c := &Call[R]{Records: make([]R, len(recs)), Began: s.now, Failures: s.failuresOf(recs), seq: s.nextSeq(), records: recs}
	for i, r := range recs {
		c.Records[i], r.call = r.Value, c
		c.bytes += int64(r.Size)
		c.Repeat = c.Repeat || r.cause != nil
	}
	return c
}

func (s *Scheduler[R]) run(c *Call[R]) {
	s.running = append(s.running, c)
	if len(c.records) > 0 {
		first := c.records[0]
		if k := first.chain; k != nil {
			k.runningSince = s.now
		}
		first.partition.running++
		s.turns.update(first.partition)
	}
	c.sawRebalance = len(s.revocations) > 0
	c.IsEvidence = s.cfg.Retry == Search && (c.Probe || s.failing > 0)
	s.emit(StartCall[R]{Call: c})
	if s.cfg.CallTimeout > 0 {
		s.hasCome(s.overdueAt(c))
	}
}

// startDeadLetters turns condemned records into processed calls.
func (s *Scheduler[R]) startDeadLetters() {
	for len(s.turns.lines[condemned]) > 0 && !s.frozen {
		if s.cfg.isSerial() && (len(s.running) > 0 || s.operation != opNone || s.mustAbort) {
			return
		}
		if s.cfg.isSerial() && len(s.done) > 0 && !s.cfg.AtLeastOnce {
			s.commitNow()
			return
		}
		first := s.turns.lines[condemned][0].partition.queues[condemned][0]
		g := first.retry
		c := s.newCall(s.takeRetry(first, len(g.records)))
		c.tag, c.Notice, c.DeadLetterOnly, c.LastDelivery = g, g.notice, true, g.lastDelivery
		for _, r := range c.records {
			c.Rejected = append(c.Rejected, Rejection[R]{r.Value, *r.cause})
		}
		s.markProcessed(c)
		s.awaitCommit(c, s.now)
	}
}
