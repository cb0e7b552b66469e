package scheduler

import (
	"slices"
	"time"
)

// A dead letter that the broker rejects ends the member. The broker rejects a whole batch and does not
// say for which record, so the dead letters of the transaction are bisected first. A share group then
// finishes the other records that it has locked: each restart would otherwise cost them a delivery,
// until the group drops them.
//
// Those other records get up to StopTimeout. Truncating the dead letter until the broker accepts it was
// rejected, because that would silently lose the record's content.
type unwritables[R comparable] struct {
	ending           *Failure // reported once the other records are finished, or at endBy
	endBy            time.Time
	drainedForEnding bool
	unwritable       []*Record[R] // they stay locked until the shutdown; may include records that have moved on
}

// lettersRejected handles a commit that has failed because of one of its dead letters.
func (s *Scheduler[R]) lettersRejected(calls []*Call[R], res *Result[R]) {
	var suspects []*Record[R]
	records := 0
	for _, c := range calls {
		records += len(c.records)
		for _, r := range c.records {
			if r.call == c && slices.ContainsFunc(c.Rejected, func(rejected Rejection[R]) bool { return rejected.Record == r.Value }) {
				suspects = append(suspects, r)
			}
		}
	}
	if records == 1 && s.cfg.isOrdered() {
		s.fail(calls, res)
		s.undoAllIfEnding(res)
		return
	}
	f, g := *res.Failure, retry[R]{since: s.now, isolated: true}
	if c := calls[0]; c.DeadLetterOnly {
		g.notice, g.lastDelivery = c.Notice, c.LastDelivery
	}
	s.fail(calls, &Result[R]{Mark: res.Mark, Corrected: true})
	if records == 1 {
		s.endAfterOthers(suspects[0], g, f)
		return
	}
	for half := range slices.Chunk(suspects, max(1, (len(suspects)+1)/2)) {
		s.group(half, g)
	}
	s.limitDrains(suspects)
	f.Fatal, f.Ends = false, false
	s.report(f)
}

// endAfterOthers sets aside a share group's record whose dead letter the broker rejects.
func (s *Scheduler[R]) endAfterOthers(r *Record[R], g retry[R], f Failure) {
	if g.lastDelivery {
		s.remove(r)
	} else {
		s.group([]*Record[R]{r}, retry[R]{since: s.now, unwritable: true})
		s.unwritable = append(s.unwritable, r)
	}
	if s.endBy.IsZero() {
		s.ending, s.endBy = &f, s.now.Add(s.cfg.StopTimeout)
		return
	}
	f.Fatal, f.Ends = g.lastDelivery, false // one error is enough for Run
	s.report(f)
}

// endIfDue reports the failure that endAfterOthers has postponed.
func (s *Scheduler[R]) endIfDue() {
	switch {
	case s.ending == nil:
		return
	case s.stopping || s.hasCome(s.endBy):
	case s.fetching:
		return
	case !s.drainedForEnding:
		s.drainedForEnding = true
		s.startDrainFetch()
		return
	case s.hasOtherWork():
		return
	}
	f := *s.ending
	s.ending, s.unwritable = nil, nil
	s.report(f)
}

func (s *Scheduler[R]) hasOtherWork() bool {
	s.unwritable = slices.DeleteFunc(s.unwritable, func(r *Record[R]) bool { return r.state != queued || r.retry == nil || !r.retry.unwritable })
	return s.queued > len(s.unwritable) || len(s.running) > 0 || len(s.done) > 0 || s.operation != opNone
}
