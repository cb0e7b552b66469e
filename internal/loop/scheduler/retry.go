package scheduler

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// retry is a set of records that have failed or were postponed together. They run together, and with no
// others. Each further failure or postponement replaces it.
type retry[R comparable] struct {
	history      history
	postponement postponement

	records []*Record[R] // its records, and perhaps some that have moved on
	live    int          // how many records still have this retry

	failures       int       // how often the records have failed
	since          time.Time // when they first failed; if they never have, when they were postponed or condemned
	due            time.Time // when their own backoff ends; zero if they have none
	notBefore      time.Time // when their Result.RetryAfter or postponement ends; zero if they have none
	retriable      bool      // their last failure had [Result.Retriable]
	outputRejected bool      // their last failure had [Result.OutputRejected]
	isolated       bool      // one of the records may have a dead letter that the broker rejects
	unwritable     bool      // the broker has rejected the only record's dead letter, and the record does not run again

	notice       *Failure // set if the records are condemned; reported once they are dead letters
	lastDelivery bool     // the records are condemned because a share group will not deliver them again
}

// isCondemned reports whether the records are to be dead-lettered without another call.
func (g *retry[R]) isCondemned() bool { return g.notice != nil }

// hasRetryAfter reports whether the application has asked for a wait that has not ended yet.
func (g *retry[R]) hasRetryAfter(now time.Time) bool { return g.notBefore.After(now) }

// isSearched reports whether the records may include a poison record.
func (g *retry[R]) isSearched() bool {
	mayBeAtFault := !g.retriable && !g.postponement.isActive && !g.isCondemned()
	isPastFirstBatch := g.failures > 1 || g.history.hasFailedAlone()
	return mayBeAtFault && isPastFirstBatch
}

// retries keeps the member's retries, and counts their records.
type retries[R comparable] struct {
	all []*retry[R] // may include some without live records

	failing        int // how many records have a retry, including the postponed ones
	postponed      int // how many of them are postponed
	searched       int // how many of them may be poison records: see retry.isSearched
	outputRejected int // how many of them have output that the broker has rejected

	newlyFailing   int       // how many partitions have begun to fail since the last success
	retriedEarlyAt time.Time // when retryEarly last ended backoffs

	longestPostponement time.Duration // see [Postponements.Longest]
}

// add keeps a new retry, and now and then forgets those without records.
func (rs *retries[R]) add(g *retry[R]) {
	if len(rs.all) > 2*rs.failing {
		rs.all = slices.DeleteFunc(rs.all, func(g *retry[R]) bool { return g.live == 0 })
	}
	rs.all = append(rs.all, g)
}

// count adds n, which is 1 or -1, to every counter that includes r because of its retry.
func (rs *retries[R]) count(r *Record[R], n int) {
	g := r.retry
	if g == nil {
		return
	}
	g.live += n
	rs.failing += n
	r.partition.failing += n
	if r.chain != nil {
		r.chain.countFailing(n)
	}
	if g.postponement.isActive {
		rs.postponed += n
		r.partition.postponed += n
	}
	if g.isSearched() {
		rs.searched += n
	}
	if g.outputRejected {
		rs.outputRejected += n
	}
	if g.live == 0 && n < 0 {
		g.records = nil
	}
}

func (rs *retries[R]) noteNewlyFailing() { rs.newlyFailing++ }

func (rs *retries[R]) noteSuccess() { rs.newlyFailing = 0 }

func (rs *retries[R]) noteEarlyRetry(now time.Time) { rs.retriedEarlyAt = now }

func (rs *retries[R]) notePostponement(total time.Duration) {
	rs.longestPostponement = max(rs.longestPostponement, total)
}

// setRetry gives a record another retry, or none, and moves it to the queue that goes with that.
func (s *Scheduler[R]) setRetry(r *Record[R], g *retry[R]) {
	s.unlist(r)
	s.retries.count(r, -1)
	r.retry = g
	s.retries.count(r, 1)
	if g != nil {
		s.policy.limitFailingPartition(r.partition)
	}
	s.list(r)
}

// newRetry gives records a copy of g as their retry, and returns the copy.
func (s *Scheduler[R]) newRetry(recs []*Record[R], g retry[R]) *retry[R] {
	g.records = slices.Clone(recs)
	g.live = 0
	for _, r := range recs {
		s.setRetry(r, &g)
	}
	s.retries.add(&g)
	return &g
}

// newRetriesAt divides records at the cuts, and gives each piece a copy of g as its retry.
func (s *Scheduler[R]) newRetriesAt(cuts []int, recs []*Record[R], g retry[R]) {
	start := 0
	for _, end := range append(cuts, len(recs)) {
		s.newRetry(recs[start:end], g)
		start = end
	}
}

// condemn has records dead-lettered without another call. The notice is reported once that is committed.
func (s *Scheduler[R]) condemn(recs []*Record[R], notice *Failure) *retry[R] {
	g := retry[R]{since: s.clock.now, notice: notice}
	if old := recs[0].retry; old != nil {
		g.since = old.since
	}
	return s.newRetry(recs, g)
}

// retry applies the RetryPolicy to records that have failed in call c, and reports the failure. haveAllFailed
// is true if no record of the call had another verdict.
func (s *Scheduler[R]) retry(recs []*Record[R], haveAllFailed bool, res *Result[R], c *Call[R]) {
	if c.hasSpare {
		s.spareFailed(recs[0], *res.Failure)
		return
	}
	var g retry[R]
	if old := recs[0].retry; old != nil && old == recs[len(recs)-1].retry {
		g = *old
	}
	if g.since.IsZero() || g.isOnlyPostponed() {
		g.since = s.clock.now
	}
	g.postponement = postponement{}
	g.failures++
	f := *res.Failure
	f.Records = len(recs)
	if s.cfg.Retry == Postpone {
		f.Backoff = s.retryTogether(recs, g, haveAllFailed)
		s.report(f)
		return
	}
	g.retriable = res.Retriable
	g.outputRejected = res.OutputRejected
	g.due = time.Time{}
	g.notBefore = time.Time{}
	if res.RetryAfter > 0 {
		g.notBefore = s.clock.now.Add(res.RetryAfter)
	}
	if res.OutputRejected && g.failures == 1 {
		for _, r := range recs {
			r.token = s.evidence.tokens.revoke(r.token) // their calls only seemed to succeed
		}
	}
	s.search(recs, g, res.Culprit, c, f)
}

// retryTogether retries records after a backoff, which it returns. If a whole batch of new records has failed, the
// destination may be down, so other new records wait too.
func (s *Scheduler[R]) retryTogether(recs []*Record[R], g retry[R], haveAllFailed bool) time.Duration {
	delay := wait.Doubling(firstBackoff, s.cfg.MaxBackoff).After(g.failures)
	if haveAllFailed && g.failures == 1 {
		delay = s.backOff(&s.brakes.backoff, firstBackoff, s.clock.seq)
	}
	g.due = s.clock.now.Add(delay)
	s.newRetry(recs, g)
	return delay
}
