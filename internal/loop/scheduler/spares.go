package scheduler

import (
	"cmp"
	"slices"
)

// spares are records that a sink has locked and holds back, so that their success can be [evidence] later.
//
// Suppose that one record fails. The broker's window fills within seconds, and when RetryFor has passed, no record is left
// that could succeed. A loop then repeats the call of a good record. A sink cannot undo a call: the repeated one would
// write a duplicate, or fail on a primary key. So while a search goes on, a sink holds back its newest records, and runs
// one of them whenever a failing record needs a success. That call is an ordinary one, and is committed.
//
// A spare that fails stays a spare. If it were retried with the others, the end of an outage would use up all spares at
// once, and none would be left when the clocks have run out again.
//
// The spares may be poison records too, as in a long run of them. A sink that needs a success therefore also makes an
// [extraFetch].
type spares[R comparable] struct {
	records    []*Record[R]
	mustChoose bool // the search has begun, or records have arrived, since the last choice

	startedFor   *Record[R] // the failing record that needed the last spare
	lastFailed   *Record[R] // nil if no spare has failed since the last success
	isRepeatNext bool       // see spareFailed
}

const (
	maxSpares = 16
	// spareDistance is how many offsets a spare must be past its partition's oldest record. So no record of a quiet topic
	// is held back, and even a window of 100 records has room for all spares.
	spareDistance = 50
	// sparesPerRetryFor is how many spares may succeed within RetryFor. Each success ends the backoffs, so the next failure
	// follows within milliseconds. If each failure could start a spare, all spares would be gone within a second.
	sparesPerRetryFor = 4
)

// regulateSpares replaces the spares with newer records, and lets them all run when the search is over.
func (s *Scheduler[R]) regulateSpares() {
	if !s.cfg.CannotUndoCalls {
		return
	}
	hasLostLock := func(r *Record[R]) bool { return r.state != queued || r.retry != nil }
	if slices.ContainsFunc(s.spares.records, hasLostLock) {
		s.setSpares(slices.DeleteFunc(slices.Clone(s.spares.records), hasLostLock))
	}
	if s.spares.mustChoose && s.needsEvidence() {
		s.spares.mustChoose = false
		s.setSpares(s.newestCandidates())
	}
	if !s.needsEvidence() {
		s.setSpares(nil)
		s.spares = spares[R]{mustChoose: true}
	}
}

func (s *Scheduler[R]) newestCandidates() (recs []*Record[R]) {
	if len(s.deliveries.nearLimit) > 0 { // those run alone, and before all others
		return s.spares.records
	}
	for _, p := range s.partitions {
		if p.failing == 0 {
			continue
		}
		for r := p.head; r != nil; r = r.next {
			if r.Offset-p.head.Offset >= spareDistance && s.mayBeSpare(r) {
				recs = append(recs, r)
			}
		}
	}
	slices.SortFunc(recs, func(a, b *Record[R]) int { return cmp.Compare(a.seq, b.seq) })
	return slices.Clone(recs[max(0, len(recs)-maxSpares):])
}

func (s *Scheduler[R]) mayBeSpare(r *Record[R]) bool {
	mayBeGood := r.retry == nil || r.retry.notice == nil && !r.retry.isAlone()
	return r.state == queued && mayBeGood && !s.cfg.isForOther(r.Value)
}

func (s *Scheduler[R]) setSpares(recs []*Record[R]) {
	for _, r := range s.spares.records {
		if !slices.Contains(recs, r) {
			r.isSpare = false
			s.list(r)
		}
	}
	for _, r := range recs {
		r.isSpare = true
		s.setRetry(r, nil) // or the spares alone would keep the search going
	}
	s.spares.records = recs
}

// startSpareOrRepeat seeks a success for a failing record, and reports whether it has started a call.
func (s *Scheduler[R]) startSpareOrRepeat(failing *Record[R]) bool {
	expectsRecords := s.requestExtraFetch(failing.partition)
	haveAllSparesFailed := s.spares.isRepeatNext
	s.spares.isRepeatNext = false
	if spare := s.bestSpare(); spare != nil && !haveAllSparesFailed {
		s.startSpare(spare, failing)
		return true
	}
	if !s.isQuiet(failing) {
		return false
	}
	if !expectsRecords {
		s.peekIfRepeatIsNoHelp(failing)
	}
	return s.startRepeat()
}

// bestSpare returns the newest of the spares that have failed least often, or nil.
func (s *Scheduler[R]) bestSpare() (best *Record[R]) {
	for _, r := range s.spares.records {
		if best == nil || r.failedProbes <= best.failedProbes {
			best = r
		}
	}
	return best
}

func (s *Scheduler[R]) startSpare(r, failing *Record[R]) {
	s.spares.startedFor = failing
	r.isSpare, s.spares.records = false, without(s.spares.records, r)
	s.setState(r, running)
	c := s.newCall([]*Record[R]{r})
	c.hasSpare, c.tag = true, new(retry[R]) // a failed Flush must concern only the spare
	s.run(c)
}

// settleFailedSpare follows the success of any record. It restarts the clocks if a spare has failed since the success
// before, because an outage may have begun at some unknown time. The failure alone must not restart them: a sink whose
// spares are all poison records would never finish its search.
//
// The spare becomes an ordinary record. If it is a poison record, it would otherwise restart the clocks again and again.
func (s *Scheduler[R]) settleFailedSpare() {
	failed := s.spares.lastFailed
	if failed == nil {
		return
	}
	s.resets++
	s.spares.lastFailed = nil
	s.repeats.hasLastFailed = false // a recheck could only restart the clocks too, and would write a record twice
	s.setSpares(without(slices.Clone(s.spares.records), failed))
}

// spareFailed turns to [repeats] once all spares have failed. It does so without a backoff. Otherwise an outage could end
// in between, and the sink would write a record twice although a spare would have succeeded.
func (s *Scheduler[R]) spareFailed(r *Record[R], f Failure) {
	s.noteFailure(new(history))
	r.noteFailedProbe()
	s.spares.lastFailed = r
	s.setSpares(append(slices.Clone(s.spares.records), r))
	if s.bestSpare().failedProbes > 0 {
		s.probeFor, s.spares.isRepeatNext = s.spares.startedFor, true
	}
	f.Records, f.Err = 1, s.cfg.describe(r.Value, f.Err)
	f.Backoff = s.backOff(&s.probeBackoff, searchBackoff, s.seq)
	s.report(f)
}
