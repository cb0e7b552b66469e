package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// search retries a failed batch once as it is, and then bisects it until a record fails alone. g is the batch's next retry,
// and f is reported with the backoff.
func (s *Scheduler[R]) search(recs []*Record[R], g retry[R], culprit R, c *Call[R], f Failure) {
	from := split
	if g.history.hasFailedAlone() {
		from = delayed
	}
	previousFailure := g.history.lastFailure
	s.evidence.noteFailure(&g.history, s.clock.nextSeq())
	isCulprit := func(r *Record[R]) bool { return len(recs) == 1 || r.Value == culprit }
	if i := slices.IndexFunc(recs, isCulprit); i >= 0 {
		f.Backoff = s.brakeSearch(recs[i:i+1], &g, from, c)
		if len(recs) > 1 {
			s.clearBystanders(recs, i, g)
		}
		s.failedAlone(recs[i], g, previousFailure, c, f)
		return
	}
	braked := s.brakeSearch(recs, &g, from, c)
	f.Backoff = max(braked, g.notBefore.Sub(s.clock.now))
	g.due = g.notBefore
	s.newRetriesAt(g.cuts(recs), recs, g)
	s.report(f)
}

// cuts returns where to divide a failed batch: between its partitions if it has several, so that healthy
// ones get out of the search first.
func (g *retry[R]) cuts(recs []*Record[R]) []int {
	var starts []int
	for i := 1; i < len(recs); i++ {
		if recs[i].partition != recs[i-1].partition {
			starts = append(starts, i)
		}
	}
	switch {
	case !g.notBefore.IsZero(): // each step of a bisection would take that long
		return starts
	case g.failures == 1:
		return nil
	case len(starts) == 0:
		return []int{len(recs) / 2}
	}
	return []int{starts[len(starts)/2]}
}

// clearBystanders regroups a batch around its known culprit. The records before it stay together,
// because they are likely to succeed. Nothing is known about those after it.
func (s *Scheduler[R]) clearBystanders(recs []*Record[R], culprit int, g retry[R]) {
	cause := fmt.Errorf("another record of the same call has failed: %w", *recs[culprit].cause)
	g.notBefore = time.Time{}
	if culprit > 0 {
		s.newRetry(recs[:culprit], g)
	}
	for i, r := range recs {
		if i > culprit {
			s.setRetry(r, nil)
		}
		if i != culprit {
			r.cause = &cause
		}
	}
}

// failedAlone retries a record after its own backoff, or condemns it. previousFailure is the seq of its
// failure before this one.
func (s *Scheduler[R]) failedAlone(r *Record[R], g retry[R], previousFailure uint64, c *Call[R], f Failure) {
	s.chargeFailure(r)
	if g.hasRetryAfter(s.clock.now) {
		s.shrinkCalls(r.partition)
	}
	if g.outputRejected {
		s.turns.chargeRejection(r.partition)
	}
	hadClock := g.history.clockStarted
	g.history.inherit(s.inheritedClock(r))
	callTime := s.clock.now.Sub(c.Began) - c.roomWait.total
	isHealthy := s.evidence.noteFailureAlone(&g.history, callTime, g.retriable)
	need := s.missingEvidence(r, &g.history, previousFailure, isHealthy)
	g.history.noteNeed(need)
	s.easeBrakes(r.partition, &g, hadClock)
	f.Err = s.cfg.describe(r.Value, f.Err)
	if need == needNothing {
		s.condemnPoison(r, &g.history, f)
		return
	}
	backoff := max(wait.Doubling(searchBackoff, s.cfg.MaxBackoff).After(g.history.tries), g.notBefore.Sub(s.clock.now))
	g.history.noteBackoff(backoff)
	g.due = s.clock.now.Add(backoff)
	f.Backoff = max(backoff, s.brakes.delayedBackoff.until.Sub(s.clock.now), r.partition.brakes.delayedBackoff.until.Sub(s.clock.now))
	s.newRetry([]*Record[R]{r}, g)
	s.report(f)
	s.seekEvidence(r, need)
}

// condemnPoison condemns a record against which the evidence is complete, or ends the loop if there are no dead letters. f is
// the record's last failure.
func (s *Scheduler[R]) condemnPoison(r *Record[R], h *history, f Failure) {
	subject := "it"
	if h.inherited > 0 {
		subject = "its key"
	}
	err := fmt.Errorf("%s has failed for %v while others succeeded: %w", subject, s.cfg.RetryFor, f.Err)
	if !s.cfg.DeadLetters {
		s.report(*Ending(f.Op, 1, NoDeadLetters(err)))
		return
	}
	s.evidence.tokens.spendAfter(h.tokensBefore)
	s.noteDeadKey(r)
	s.probes.backoff.reset()
	s.brakes.delayedBackoff.reset()
	r.partition.brakes.delayedBackoff.reset()
	s.condemn([]*Record[R]{r}, &Failure{Op: OpDeadLettered, Records: 1, Fatal: true, Err: err})
}

// OpDeadLettered is the Op of the failure that follows the dead letter of a poison record.
const OpDeadLettered = "give up"

// NoDeadLetters returns the error for a record that would be dead-lettered if there were a topic.
func NoDeadLetters(err error) error {
	return fmt.Errorf("a record cannot be processed, and there is no DeadLetters topic: %w", err)
}

// isSuccessCertain reports whether a call that returns without an error has succeeded. Otherwise its
// output or the sink's Flush may still fail, and only the commit tells.
func (s *Scheduler[R]) isSuccessCertain() bool {
	return s.cfg.Retry == Search && !s.cfg.SucceedsAtCommit && s.retries.outputRejected == 0
}

// succeeded records the success of a call's accepted records, once.
func (s *Scheduler[R]) succeeded(c *Call[R]) {
	if c.counted || c.DeadLetterOnly {
		return
	}
	c.counted = true
	if s.cfg.Retry == Postpone {
		if len(c.skipped) < len(c.Records) { // otherwise the destination may still be down
			s.brakes.backoff.reset()
		}
		return
	}
	recovered, recoveredLate := s.endRetries(c)
	if len(c.Accepted) == len(c.skipped) {
		return // a handler may reject or skip a record without calling the service that is down
	}
	s.settleFailedSpare()
	s.repeats.recheckIfFailed()
	s.evidence.noteOrdinarySuccess(c.seq)
	s.probes.cancelRequest()
	s.brakes.release()
	s.retries.noteSuccess()
	if recoveredLate {
		s.retryEarly()
	}
	if c.hasSpare {
		s.retryOldestFirst(c.records[0].partition)
	}
	areManyFailing := s.retries.failing-s.retries.postponed > fewRecords
	if recovered && areManyFailing && s.cfg.isSerial() {
		s.endSearches()
	}
}

// endRetries takes the records of a successful call out of their retries, and notes the success of each accepted one.
// recovered means that an accepted record had failed alone, and recoveredLate that it had done so many times.
func (s *Scheduler[R]) endRetries(c *Call[R]) (recovered, recoveredLate bool) {
	rejected := c.Rejected // in the order of c.records
	for _, r := range c.records {
		isAccepted := len(rejected) == 0 || rejected[0].Record != r.Value
		if !isAccepted {
			rejected = rejected[1:]
		}
		if r.call != c {
			continue
		}
		if r.retry != nil {
			if isAccepted && r.retry.history.hasFailedAlone() {
				recovered = true
				recoveredLate = recoveredLate || r.retry.history.tries >= minTriesInLine
			}
			s.setRetry(r, nil)
		}
		if isAccepted && !c.skipped[r.Value] {
			s.recordSucceeded(r)
		}
		if isAccepted && r.seq < r.partition.overtaken {
			s.reportOvertaken(r)
		}
	}
	return recovered, recoveredLate
}

// recordSucceeded issues a token for r while other records fail, releases its partition's brakes, and clears its key.
func (s *Scheduler[R]) recordSucceeded(r *Record[R]) {
	p := r.partition
	if s.retries.failing > 0 && r.token == 0 {
		r.token = s.evidence.tokens.issue()
	}
	s.rememberWritten(r.Value, r.token)
	if !p.brakes.backoff.until.IsZero() || !p.brakes.delayedBackoff.until.IsZero() {
		p.brakes.release()
	}
	if len(p.deadKeys) > 0 {
		if key, ok := s.cfg.Key(r.Value); ok {
			p.deadKeys.remove(key)
		}
	}
}

// fewRecords can be retried one by one without delaying the others.
const fewRecords = 8

// endSearches lets the records that have failed only during an outage run in full batches again.
func (s *Scheduler[R]) endSearches() {
	for _, g := range s.retries.all {
		isAtFault := g.isCondemned() || g.history.clockStarted || g.unwritable
		if isAtFault || g.hasRetryAfter(s.clock.now) {
			continue
		}
		for _, r := range g.records {
			if r.retry == g && r.state == queued {
				s.setRetry(r, nil)
			}
		}
	}
}
