package scheduler

import (
	"slices"
	"time"
)

// unwritables ends the member because the broker rejects a dead letter. The broker rejects a whole batch and does not
// say for which record, so the dead letters of the transaction are bisected first. A share group then
// finishes the other records that it has locked: each restart would otherwise cost them a delivery,
// until the group drops them.
//
// Those other records get up to StopTimeout. Truncating the dead letter until the broker accepts it was
// rejected, because that would silently lose the record's content.
type unwritables[R comparable] struct {
	ending           *Failure     // the failure that ends the member once the other records are finished; nil if none waits
	endBy            time.Time    // when that failure is reported at the latest; zero if there never was one
	hasDrainedSource bool         // the last fetch has started, for the records that the source has locked
	records          []*Record[R] // the unwritable records, which stay locked until the shutdown, and some that have moved on
}

func (u *unwritables[R]) add(r *Record[R]) { u.records = append(u.records, r) }

// dropMovedOn forgets the records that no longer wait as unwritable.
func (u *unwritables[R]) dropMovedOn() {
	u.records = slices.DeleteFunc(u.records, func(r *Record[R]) bool {
		isWaiting := r.state == queued && r.retry != nil && r.retry.unwritable
		return !isWaiting
	})
}

// deferEnding keeps a failure that ends the member, to be reported by some time.
func (u *unwritables[R]) deferEnding(f Failure, by time.Time) {
	u.ending = &f
	u.endBy = by
}

func (u *unwritables[R]) noteSourceDrained() { u.hasDrainedSource = true }

// takeEnding returns the deferred failure, and forgets it along with the records.
func (u *unwritables[R]) takeEnding() Failure {
	f := *u.ending
	u.ending = nil
	u.records = nil
	return f
}

// lettersRejected handles a commit that has failed because of one of its dead letters. It bisects the dead letters, and ends
// the member if the commit had only one record.
func (s *Scheduler[R]) lettersRejected(calls []*Call[R], res *Result[R]) {
	var letters []*Record[R]
	records := 0
	for _, c := range calls {
		records += len(c.records)
		for _, r := range c.records {
			if r.call == c && c.hasRejected(r) {
				letters = append(letters, r)
			}
		}
	}
	if records == 1 && s.cfg.isOrdered() {
		s.fail(calls, res)
		s.undoAllIfEnding(res)
		return
	}
	f := *res.Failure
	g := retry[R]{since: s.clock.now, isolated: true}
	if c := calls[0]; c.DeadLetterOnly {
		g.notice = c.Notice
		g.lastDelivery = c.LastDelivery
	}
	s.fail(calls, &Result[R]{Mark: res.Mark, Corrected: true})
	if records == 1 {
		s.endAfterOthers(letters[0], g, f)
		return
	}
	for half := range slices.Chunk(letters, max(1, (len(letters)+1)/2)) {
		s.newRetry(half, g)
	}
	s.limitDrains(letters)
	f.Fatal = false
	f.Ends = false
	s.report(f)
}

func (c *Call[R]) hasRejected(r *Record[R]) bool {
	return slices.ContainsFunc(c.Rejected, func(rejected Rejection[R]) bool { return rejected.Record == r.Value })
}

// endAfterOthers sets aside a share group's record whose dead letter the broker rejects, and defers the failure that ends
// the member.
func (s *Scheduler[R]) endAfterOthers(r *Record[R], g retry[R], f Failure) {
	if g.lastDelivery {
		s.remove(r)
	} else {
		s.newRetry([]*Record[R]{r}, retry[R]{since: s.clock.now, unwritable: true})
		s.unwritables.add(r)
	}
	if s.unwritables.endBy.IsZero() {
		s.unwritables.deferEnding(f, s.clock.now.Add(s.cfg.StopTimeout))
		return
	}
	f.Fatal = g.lastDelivery
	f.Ends = false // one error is enough for Run
	s.report(f)
}

// endIfDue reports the failure that endAfterOthers has deferred, once the other records are finished or their time is over.
func (s *Scheduler[R]) endIfDue() {
	if s.unwritables.ending == nil {
		return
	}
	isOutOfTime := s.shutdown.isActive || s.clock.dueOrWake(s.unwritables.endBy)
	if !isOutOfTime {
		if s.fetch.isRunning {
			return
		}
		if !s.unwritables.hasDrainedSource {
			s.unwritables.noteSourceDrained()
			s.startDrainFetch()
			return
		}
		s.unwritables.dropMovedOn()
		if s.hasOtherWork() {
			return
		}
	}
	s.report(s.unwritables.takeEnding())
}

// hasOtherWork reports whether any record is unfinished besides the unwritable ones.
func (s *Scheduler[R]) hasOtherWork() bool {
	hasOtherQueued := s.queued > len(s.unwritables.records)
	awaitsCommit := len(s.pending.calls) > 0 || s.destination.operation != opNone
	return hasOtherQueued || len(s.calls.running) > 0 || awaitsCommit
}
