package scheduler

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// draining is the state of rebalances, pauses and the shutdown. All finish the running calls, run those
// that close gaps before finished ones, and commit.
type draining[R comparable] struct {
	revocations []revocation[R]
	drainUntil  time.Time // after this no call starts to close a gap
	pauseUntil  time.Time // the same for a pause; zero once no call has been running
	suspended   bool
	frozen      bool // suspended and drained: nothing may be committed
	hasLeft     bool // until a call returns

	stopping            bool
	stuckAt             time.Time
	failedWhileStopping bool
	hasDrainedSource    bool
	exited              bool

	expiring, releasing []*Record[R]
	pausedAt            time.Time
	hasReleasedUnpolled bool // in this pause
}

type revocation[R comparable] struct {
	partitions []*partition[R]
	suspend    bool
	allow      func()
}

const (
	// drainTime leaves a call that closes a gap all of CallTimeout before the rebalance times out.
	drainTime = ExpelAfter / 2
	// overdueAfter is how long a call may take to notice that its context is done.
	overdueAfter = 100 * time.Millisecond
)

var (
	errStopped  = errors.New("the worker ended before it was done")
	errLockLost = errors.New("its lock was lost while it waited for its turn")
)

func (s *Scheduler[R]) isDraining(p *partition[R]) bool { return s.paused || s.isGivingUp(p) }

func (s *Scheduler[R]) isGivingUp(p *partition[R]) bool {
	return p.revoking || s.suspended || s.stopping
}

func (s *Scheduler[R]) pause() {
	if s.settlePause(); s.paused {
		return
	}
	if s.cfg.Ordering == ByKey && len(s.running) > 0 {
		s.pauseUntil = s.now.Add(s.cfg.CallTimeout)
		s.findGaps(s.partitions)
	}
	s.paused, s.pausedAt, s.hasReleasedUnpolled = true, s.now, false
}

// settlePause makes a pause final as soon as no call is running, so that the application can rely on it.
func (s *Scheduler[R]) settlePause() {
	if len(s.running) == 0 {
		s.pauseUntil = time.Time{}
	}
}

func (s *Scheduler[R]) revoke(e Revoking) {
	for _, c := range s.running {
		c.sawRebalance = true
	}
	rev := revocation[R]{s.known(e.Partitions), e.Suspend, e.Allow}
	// An unknown outcome drops all partitions before the transaction that was written ahead is aborted.
	// A member that is stopping does not leave then, so it still owns them (rule 8).
	mayOwnDropped := s.stopping && len(e.Partitions) > 0
	if len(rev.partitions) == 0 && !rev.suspend && !mayOwnDropped {
		s.emit(AllowRebalance{Allow: e.Allow})
		return
	}
	s.revocations = append(s.revocations, rev)
	s.startDrain(s.drained(rev), drainTime)
	s.suspended = s.suspended || e.Suspend
	for _, p := range rev.partitions {
		p.revoking = true
	}
}

func (s *Scheduler[R]) drained(rev revocation[R]) []*partition[R] {
	if rev.suspend {
		return s.partitions
	}
	return rev.partitions
}

func (s *Scheduler[R]) startDrain(partitions []*partition[R], limit time.Duration) {
	if !s.stopping {
		s.drainUntil = s.now.Add(limit)
	}
	s.findGaps(partitions)
}

func (s *Scheduler[R]) findGaps(partitions []*partition[R]) {
	for _, p := range partitions {
		if !s.isDraining(p) {
			p.drainUpTo = s.seq + 1
		}
		s.limitDrain(p)
	}
}

// limitDrain finds the last call that a drain can commit. Results behind a failing record cannot be, nor
// those behind a key that needs more time than is left. Running their gaps would only add to the waste.
func (s *Scheduler[R]) limitDrain(p *partition[R]) {
	limit := p.drainUpTo
	p.drainUpTo = 0
	if s.cfg.Ordering != ByKey || s.commitsPastGaps(p) {
		return
	}
	for r := p.head; r != nil && r.seq <= limit && (r.state != queued || s.maySucceedSoon(r) && s.mayStartInTime(r)); r = r.next {
		if r.state != queued {
			p.drainUpTo = r.seq
		}
	}
}

// chanceFailures are retried during a drain, or one of them would cost all results behind it.
const chanceFailures = 3

func (s *Scheduler[R]) maySucceedSoon(r *Record[R]) bool {
	g := r.retry
	if r.isPostponed() {
		return !s.isNotDue(r)
	}
	return g == nil || g.isAlone() && g.failures <= chanceFailures && !g.outputRejected && !g.notBefore.After(s.now)
}

// mayStartInTime takes a hopeful estimate of a call, because giving up too early repeats calls too.
func (s *Scheduler[R]) mayStartInTime(r *Record[R]) bool {
	if !r.waits {
		return true
	}
	at := s.now.Add(r.chain.hopefulTime * time.Duration(r.place-r.chain.next-1))
	return at.Before(s.drainUntil) || at.Before(s.pauseUntil)
}

// limitDrains follows the failure of records.
func (s *Scheduler[R]) limitDrains(recs []*Record[R]) {
	var last *partition[R]
	for _, r := range recs {
		if p := r.partition; p != last && s.isDraining(p) {
			s.limitDrain(p)
			last = p
		}
	}
}

func (s *Scheduler[R]) closesGap(r *Record[R]) bool {
	return r.seq < r.partition.drainUpTo && s.maySucceedSoon(r) &&
		!(s.paused && s.hasCome(s.pauseUntil)) && !(s.isGivingUp(r.partition) && s.hasCome(s.drainUntil))
}

// isDrained reports whether nothing more will be committed for the partitions.
func (s *Scheduler[R]) isDrained(partitions []*partition[R]) bool {
	// Rule 8. A transaction that must abort stays open for as long as a stuck call has joined it.
	if s.operation != opNone || s.isAhead || s.open && !s.mustAbort || len(s.trials) > 0 {
		return false
	}
	for _, p := range partitions {
		if r := p.head; r != nil && (r.state == processed || r.state == queued && s.closesGap(r)) {
			return false
		}
		if s.cfg.FitsGaps != nil && p.hasResults && s.byID[p.id] == p {
			return false
		}
		if slices.ContainsFunc(s.running, func(c *Call[R]) bool { return !c.expelled && c.hasPartition(p) }) {
			return false
		}
	}
	return true
}

func (s *Scheduler[R]) allowRebalances() {
	for len(s.revocations) > 0 && s.isDrained(s.drained(s.revocations[0])) {
		rev := s.revocations[0]
		s.revocations = s.revocations[1:]
		s.frozen = s.frozen || rev.suspend && s.suspended
		s.reportStranded(rev.partitions)
		s.dropAll(rev.partitions)
		s.emit(AllowRebalance{Allow: rev.allow})
	}
}

func (s *Scheduler[R]) dropAll(partitions []*partition[R]) {
	s.tidy()
	for _, p := range partitions {
		if s.byID[p.id] == p {
			s.drop(p)
		}
	}
	s.tidy()
	s.unpark()
}

func (s *Scheduler[R]) overdueAt(c *Call[R]) time.Time {
	return c.Began.Add(s.cfg.CallTimeout + overdueAfter)
}

// watchCalls deals with calls that ignore their context.
func (s *Scheduler[R]) watchCalls() {
	if s.stopping && s.cfg.ErrStuck != nil && len(s.running) > 0 && s.hasCome(s.stuckAt) {
		s.abandonCalls()
	}
	if s.cfg.CallTimeout == 0 {
		return
	}
	for _, c := range s.running {
		if !s.hasCome(s.overdueAt(c)) {
			break
		}
		if !c.overdue {
			c.overdue = true
			s.report(Failure{Op: "wait for handler", Records: len(c.Records), Err: s.overdueErr(c)})
		}
	}
	s.policy.expelStuckCalls()
}

func (s *Scheduler[R]) isStuck(c *Call[R]) bool {
	return s.hasCome(c.Began.Add(s.cfg.CallTimeout + ExpelAfter))
}

func (s *Scheduler[R]) overdueErr(c *Call[R]) error {
	return s.cfg.describe(c.Records[0], fmt.Errorf(
		"the handler is still running after HandlerTimeout (%v); after the rebalance timeout (%v) other members may get its records: "+
			"raise HandlerTimeout or lower MaxRecords, and do not wait for a promise in the handler",
		s.cfg.CallTimeout, s.cfg.CallTimeout+ExpelAfter))
}

// abandonCalls stops waiting for the running calls.
func (s *Scheduler[R]) abandonCalls() {
	records := 0
	for _, c := range slices.Clone(s.running) {
		records += len(c.Records)
		for _, r := range c.records {
			if r.call == c {
				r.cause = &s.cfg.ErrStuck
			}
		}
		s.undo(c)
		s.callDone(c, nil)
	}
	s.report(*Ending(s.cfg.CallOp, records, s.cfg.ErrStuck))
}

func (s *Scheduler[R]) stop() {
	if s.stopping {
		return
	}
	s.tidy()
	s.startDrain(s.partitions, min(drainTime, s.cfg.StopTimeout/2))
	s.stopping, s.stuckAt = true, s.now.Add(s.cfg.StopTimeout+StuckAfter)
	s.policy.beginStop()
	s.emit(Stopping{})
}

// finishStop exits once everything is committed or, in a share group, released.
func (s *Scheduler[R]) finishStop() {
	if !s.stopping || len(s.running) > 0 && !s.hasCome(s.stuckAt) {
		return
	}
	if len(s.done) > 0 || len(s.expiring) > 0 || !s.isDrained(s.partitions) {
		return
	}
	if !s.policy.releaseAll() {
		return
	}
	s.reportStranded(s.partitions)
	s.dropAll(slices.Clone(s.partitions))
	for _, rev := range s.revocations {
		s.emit(AllowRebalance{Allow: rev.allow})
	}
	s.exited = true
	s.emit(Exit{})
}
