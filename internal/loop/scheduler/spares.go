package scheduler

import (
	"cmp"
	"slices"
)

// spares are records that a sink has locked and holds back, so that their success can be [evidence] later.
//
// Suppose that one record fails. The broker's window fills within seconds, and when RetryFor has passed, no record is left
// that could succeed. A loop then repeats the call of a good record. A sink cannot undo a call: the repeated one would
// write a duplicate, or fail on a primary key. So while a search continues, a sink holds back a few records, and runs
// one of them whenever a failing record needs a success. That call is an ordinary one, and is committed.
//
// A spare that fails stays a spare. If it were retried with the others, the end of an outage would use up all spares at
// once, and none would be left when the clocks have run out again.
//
// The spares may be poison records too, as in a long run of them. A sink that needs a success therefore also makes an
// [extraFetch].
type spares[R comparable] struct {
	records []*Record[R] // the records that are held back
	isValid bool         // the spares were chosen during this search, and no records have arrived since

	startedFor *Record[R] // the failing record that needed the last spare
	lastFailed *Record[R] // the last spare that has failed; nil if none has since the last success
	// isRepeatNext means that all spares have failed, so the next search for a success turns to [repeats].
	isRepeatNext bool
}

const (
	// maxSpares is how many records a sink holds back.
	maxSpares = 16
	// spareDistance is how many offsets a spare must be past its partition's oldest record. So no record of a quiet topic
	// is held back, and even a window of 100 records has room for all spares.
	spareDistance = 50
	// sparesPerRetryFor is how many spares may succeed within RetryFor. Each success ends the backoffs, so the next failure
	// follows within milliseconds. If each failure could start a spare, all spares would be gone within a second.
	sparesPerRetryFor = 4
)

// invalidate has the spares chosen again, because newer records have arrived.
func (sp *spares[R]) invalidate() { sp.isValid = false }

func (sp *spares[R]) noteChosen() { sp.isValid = true }

// reset forgets the search. The records must have been let go before.
func (sp *spares[R]) reset() { *sp = spares[R]{} }

func (sp *spares[R]) set(recs []*Record[R]) { sp.records = recs }

// best returns the newest of the spares that have failed least often, or nil.
func (sp *spares[R]) best() *Record[R] {
	if len(sp.records) == 0 {
		return nil
	}
	return slices.MinFunc(sp.records, func(a, b *Record[R]) int {
		return cmp.Or(cmp.Compare(a.failedProbes, b.failedProbes), cmp.Compare(b.seq, a.seq))
	})
}

// take removes a spare whose call is about to start for a failing record.
func (sp *spares[R]) take(r, failing *Record[R]) {
	sp.startedFor = failing
	sp.records = without(sp.records, r)
	r.isSpare = false
}

// noteFailure records the failure of r, which must be one of the spares again. It reports whether the sink turns to
// [repeats], which it does once all spares have failed.
//
// Only the failure of a newer spare counts for that. The older ones are close to a failing record, and may belong to its
// run. If an outage ended while they were tried, the sink would write a record twice although it has good spares.
func (sp *spares[R]) noteFailure(r *Record[R]) (isRepeatNext bool) {
	sp.lastFailed = r
	haveAllFailed := sp.best().failedProbes > 0
	sp.isRepeatNext = haveAllFailed && sp.isInNewerHalf(r)
	return sp.isRepeatNext
}

func (sp *spares[R]) isInNewerHalf(r *Record[R]) bool {
	older := 0
	for _, other := range sp.records {
		if other.seq < r.seq {
			older++
		}
	}
	return older >= len(sp.records)/2
}

// areFailing reports whether a spare has failed since the last success of an ordinary call.
func (sp *spares[R]) areFailing() bool { return sp.lastFailed != nil }

// takeLastFailed returns lastFailed, and clears it.
func (sp *spares[R]) takeLastFailed() *Record[R] {
	failed := sp.lastFailed
	sp.lastFailed = nil
	return failed
}

// takeRepeatNext returns isRepeatNext, and clears it.
func (sp *spares[R]) takeRepeatNext() bool {
	isRepeatNext := sp.isRepeatNext
	sp.isRepeatNext = false
	return isRepeatNext
}

// regulateSpares chooses the spares again when records have arrived, and lets them all run when the search is over.
func (s *Scheduler[R]) regulateSpares() {
	if !s.cfg.CannotUndoCalls {
		return
	}
	hasLostLock := func(r *Record[R]) bool { return r.state != queued || r.retry != nil }
	if slices.ContainsFunc(s.spares.records, hasLostLock) {
		s.setSpares(slices.DeleteFunc(slices.Clone(s.spares.records), hasLostLock))
	}
	if !s.spares.isValid && s.needsEvidence() {
		s.spares.noteChosen()
		s.setSpares(s.chooseSpares())
	}
	if !s.needsEvidence() { // the choice above may have ended the search
		s.setSpares(nil)
		s.spares.reset()
	}
}

// chooseSpares returns the records that should be the spares now. It takes the oldest and the newest candidates in the
// partitions with a failing record, because neighbors could all belong to one run of poison records.
func (s *Scheduler[R]) chooseSpares() (recs []*Record[R]) {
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
	if len(recs) <= maxSpares {
		return recs
	}
	return slices.Concat(recs[:maxSpares/2], recs[len(recs)-maxSpares/2:])
}

func (s *Scheduler[R]) mayBeSpare(r *Record[R]) bool {
	isKnownToFail := r.retry != nil && (r.retry.isCondemned() || r.retry.history.hasFailedAlone())
	return r.state == queued && !isKnownToFail && !s.cfg.isForOther(r.Value)
}

// setSpares holds back recs, and lets the other spares run.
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
	s.spares.set(recs)
}

// startSpareOrRepeat seeks a success for a failing record, and reports whether it has started a call.
func (s *Scheduler[R]) startSpareOrRepeat(failing *Record[R]) bool {
	expectsRecords := s.requestExtraFetch(failing.partition)
	haveAllSparesFailed := s.spares.takeRepeatNext()
	if spare := s.spares.best(); spare != nil && !haveAllSparesFailed {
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

// startSpare runs the spare r, because a failing record needs a success.
func (s *Scheduler[R]) startSpare(r, failing *Record[R]) {
	s.spares.take(r, failing)
	s.setState(r, running)
	c := s.newCall([]*Record[R]{r})
	c.hasSpare = true
	c.tag = new(retry[R]) // a failed Flush must concern only the spare
	s.run(c)
}

// settleFailedSpare restarts the clocks when a record succeeds and a spare has failed since the success before, because
// an outage may have begun at some unknown time. The failure alone must not restart them: a sink whose
// spares are all poison records would never finish its search.
//
// The spare becomes an ordinary record. If it is a poison record, it would otherwise restart the clocks again and again.
func (s *Scheduler[R]) settleFailedSpare() {
	failed := s.spares.takeLastFailed()
	if failed == nil {
		return
	}
	s.evidence.restartClocks()
	s.repeats.forgetFailure() // a recheck could only restart the clocks too, and would write a record twice
	s.setSpares(without(slices.Clone(s.spares.records), failed))
}

// spareFailed holds back a spare again whose call has failed, and reports the failure.
//
// Once all spares have failed, the sink turns to [repeats]. It does so without a backoff. Otherwise an outage could end
// in between, and the sink would write a record twice although a spare would have succeeded.
func (s *Scheduler[R]) spareFailed(r *Record[R], f Failure) {
	s.evidence.noteProbeFailure(s.clock.nextSeq())
	r.noteFailedProbe()
	s.setSpares(append(slices.Clone(s.spares.records), r))
	isRepeatNext := s.spares.noteFailure(r)
	if isRepeatNext {
		s.probes.requestAgain(s.spares.startedFor)
	}
	f.Records = 1
	f.Err = s.cfg.describe(r.Value, f.Err)
	f.Backoff = s.backOff(&s.probes.backoff, searchBackoff, s.clock.seq)
	s.report(f)
}
