package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// retry is a set of records that have failed or were postponed together. They run together, and with no
// others. Each further failure or postponement replaces it.
type retry[R comparable] struct {
	history
	postponement

	records []*Record[R] // may include records that have moved on
	live    int          // how many have not

	failures       int
	since          time.Time // of the first failure
	due            time.Time // when its own backoff ends; zero if it has none
	notBefore      time.Time // set by Result.RetryAfter
	retriable      bool
	outputRejected bool
	isolated       bool // one of the records may have a dead letter that the broker rejects
	unwritable     bool // the record has, and does not run again

	notice       *Failure // set if the records are condemned; reported once they are dead letters
	lastDelivery bool
}

// isSearched reports whether the records may include a poison record.
func (g *retry[R]) isSearched() bool {
	return !g.retriable && !g.postponed && g.notice == nil && (g.failures > 1 || g.isAlone())
}

type retries[R comparable] struct {
	evidence
	brakes

	groups []*retry[R] // may include some without live records

	// These count records. failing includes postponed.
	failing, postponed, searched, outputRejected int

	newlyFailing   int       // partitions that have begun to fail since the last success
	retriedEarlyAt time.Time // see retryEarly
}

func (s *Scheduler[R]) setRetry(r *Record[R], g *retry[R]) {
	s.unlist(r)
	s.countRetry(r, -1)
	r.retry = g
	s.countRetry(r, 1)
	s.list(r)
}

func (s *Scheduler[R]) countRetry(r *Record[R], n int) {
	g := r.retry
	if g == nil {
		return
	}
	g.live += n
	s.failing += n
	r.partition.failing += n
	if r.chain != nil {
		r.chain.failing += n
	}
	if g.postponed {
		s.postponed += n
		r.partition.postponed += n
	}
	if g.isSearched() {
		s.searched += n
	}
	if g.outputRejected {
		s.outputRejected += n
	}
	if g.live == 0 && n < 0 {
		g.records = nil
	}
	if n > 0 {
		s.policy.recordFailed(r.partition)
	}
}

// group gives records a copy of g as their retry.
func (s *Scheduler[R]) group(recs []*Record[R], g retry[R]) *retry[R] {
	g.records, g.live = slices.Clone(recs), 0
	for _, r := range recs {
		s.setRetry(r, &g)
	}
	if len(s.groups) > 2*s.failing {
		s.groups = slices.DeleteFunc(s.groups, func(g *retry[R]) bool { return g.live == 0 })
	}
	s.groups = append(s.groups, &g)
	return &g
}

func (s *Scheduler[R]) condemn(recs []*Record[R], notice *Failure) *retry[R] {
	g := retry[R]{since: s.now, notice: notice}
	if old := recs[0].retry; old != nil {
		g.since = old.since
	}
	return s.group(recs, g)
}

// retry applies the RetryPolicy to records that have failed in call c, and reports the failure. all
// is true if no record of the call had another verdict.
func (s *Scheduler[R]) retry(recs []*Record[R], all bool, res *Result[R], c *Call[R]) {
	if c.hasSpare {
		s.spareFailed(recs[0], *res.Failure)
		return
	}
	var g retry[R]
	if old := recs[0].retry; old != nil && old == recs[len(recs)-1].retry {
		g = *old
	}
	if g.since.IsZero() || g.postponed && g.failures == 0 {
		g.since = s.now
	}
	g.postponement = postponement{}
	g.failures++
	f := *res.Failure
	f.Records = len(recs)
	if s.cfg.Retry == Postpone {
		f.Backoff = s.retryTogether(recs, g, all)
		s.report(f)
		return
	}
	g.retriable, g.outputRejected = res.Retriable, res.OutputRejected
	if g.due, g.notBefore = (time.Time{}), (time.Time{}); res.RetryAfter > 0 {
		g.notBefore = s.now.Add(res.RetryAfter)
	}
	if res.OutputRejected && g.failures == 1 {
		for _, r := range recs {
			r.token = s.tokens.revoke(r.token) // their calls only seemed to succeed
		}
	}
	s.search(recs, g, res.Culprit, c, f)
}

// retryTogether retries records after a backoff. If a whole batch of new records has failed, the
// destination may be down, so other new records wait too.
func (s *Scheduler[R]) retryTogether(recs []*Record[R], g retry[R], all bool) time.Duration {
	delay := wait.Doubling(firstBackoff, s.cfg.MaxBackoff).After(g.failures)
	if all && g.failures == 1 {
		delay = s.backOff(&s.backoff, firstBackoff, s.seq)
	}
	g.due = s.now.Add(delay)
	s.group(recs, g)
	return delay
}

// search retries a failed batch once as it is, and then bisects it until a record fails alone.
func (s *Scheduler[R]) search(recs []*Record[R], g retry[R], culprit R, c *Call[R], f Failure) {
	from, previous := split, g.lastFailure
	if g.isAlone() {
		from = delayed
	}
	s.noteFailure(&g.history)
	if i := slices.IndexFunc(recs, func(r *Record[R]) bool { return len(recs) == 1 || r.Value == culprit }); i >= 0 {
		f.Backoff = s.brakeSearch(recs[i:i+1], &g, from, c)
		if len(recs) > 1 {
			s.clearBystanders(recs, i, g)
		}
		s.failedAlone(recs[i], g, previous, c, f)
		return
	}
	g.due, f.Backoff = g.notBefore, max(s.brakeSearch(recs, &g, from, c), g.notBefore.Sub(s.now))
	s.groupAt(g.cuts(recs), recs, g)
	s.report(f)
}

// groupAt divides records at the cuts, and gives each part a copy of g.
func (s *Scheduler[R]) groupAt(cuts []int, recs []*Record[R], g retry[R]) {
	start := 0
	for _, end := range append(cuts, len(recs)) {
		s.group(recs[start:end], g)
		start = end
	}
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
	if g.notBefore = (time.Time{}); culprit > 0 {
		s.group(recs[:culprit], g)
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

// failedAlone retries a record after its own backoff, or condemns it. previous is the seq of its
// failure before this one.
func (s *Scheduler[R]) failedAlone(r *Record[R], g retry[R], previous uint64, c *Call[R], f Failure) {
	s.chargeFailure(r)
	if g.outputRejected {
		s.turns.chargeRejection(r.partition)
	}
	hadClock := g.clockStarted
	g.inherited = s.inheritedClock(r)
	isHealthy := s.noteFailureAlone(&g.history, s.now.Sub(c.Began)-c.roomWait.total, g.retriable)
	need := s.weigh(r, &g.history, previous, isHealthy)
	s.easeBrakes(r.partition, &g, hadClock)
	f.Err = s.cfg.describe(r.Value, f.Err)
	if need != needNothing {
		g.backoff = max(wait.Doubling(searchBackoff, s.cfg.MaxBackoff).After(g.tries), g.notBefore.Sub(s.now))
		g.due, f.Backoff = s.now.Add(g.backoff), max(g.backoff, s.delayedBackoff.until.Sub(s.now), r.partition.delayedBackoff.until.Sub(s.now))
		s.group([]*Record[R]{r}, g)
		s.report(f)
		s.seekEvidence(r, need)
		return
	}
	subject := "it"
	if g.inherited > 0 {
		subject = "its key"
	}
	err := fmt.Errorf("%s has failed for %v while others succeeded: %w", subject, s.cfg.RetryFor, f.Err)
	if !s.cfg.DeadLetters {
		s.report(*Ending(f.Op, 1, NoDeadLetters(err)))
		return
	}
	s.tokens.spendAfter(g.tokensBefore)
	s.noteDeadKey(r)
	s.probeBackoff, s.delayedBackoff, r.partition.delayedBackoff = throttle{}, throttle{}, throttle{}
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
	return s.cfg.Retry == Search && !s.cfg.SucceedsAtCommit && s.outputRejected == 0
}

// succeeded records the success of a call's accepted records, once.
func (s *Scheduler[R]) succeeded(c *Call[R]) {
	if c.counted || c.DeadLetterOnly {
		return
	}
	c.counted = true
	if s.cfg.Retry == Postpone {
		if len(c.skipped) < len(c.Records) { // otherwise the destination may still be down
			s.backoff = throttle{}
		}
		return
	}
	var recovered, recoveredLate bool
	rejected := c.Rejected
	for _, r := range c.records {
		isAccepted := len(rejected) == 0 || rejected[0].Record != r.Value
		if !isAccepted {
			rejected = rejected[1:]
		}
		if r.call != c {
			continue
		}
		if r.retry != nil {
			if isAccepted && r.retry.isAlone() {
				recovered = true
				recoveredLate = recoveredLate || r.retry.tries >= minTriesInLine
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
	if len(c.Accepted) == len(c.skipped) {
		return // a handler may reject or skip a record without calling the service that is down
	}
	s.settleFailedSpare()
	s.recheckFailedRepeat()
	s.noteSuccess(c.seq)
	s.activeAtSuccess, s.probeFor = s.active, nil
	s.brakes, s.newlyFailing = brakes{}, 0
	if recoveredLate {
		s.retryEarly()
	}
	if recovered && s.cfg.isSerial() && s.failing-s.postponed > fewRecords {
		s.endSearches()
	}
}

func (s *Scheduler[R]) recordSucceeded(r *Record[R]) {
	p := r.partition
	if s.failing > 0 && r.token == 0 {
		r.token = s.tokens.issue()
	}
	s.rememberWritten(r.Value, r.token)
	if !p.backoff.until.IsZero() || !p.delayedBackoff.until.IsZero() {
		p.brakes = brakes{}
	}
	if len(p.deadKeys) > 0 {
		if key, ok := s.cfg.Key(r.Value); ok {
			delete(p.deadKeys, key)
		}
	}
}

// fewRecords can be retried one by one without delaying the others.
const fewRecords = 8

// endSearches lets the records that have failed only during an outage run in full batches again.
func (s *Scheduler[R]) endSearches() {
	for _, g := range s.groups {
		if g.notice != nil || g.clockStarted || g.unwritable || g.notBefore.After(s.now) {
			continue
		}
		for _, r := range g.records {
			if r.retry == g && r.state == queued {
				s.setRetry(r, nil)
			}
		}
	}
}
