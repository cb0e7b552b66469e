package scheduler

import "time"

// retryEarly ends the backoffs of the records that may be poison. It follows the success of a record that had failed
// minTriesInLine times, which suggests that a partial outage has ended.
//
// Suppose that a sink's shard is up for five seconds of each minute. A record whose backoff has grown to ten seconds can
// miss all of those moments, and would be discarded although the sink had time to write it.
//
// It does so at most once per MaxBackoff. Otherwise each record that recovers would repeat the calls of all poison records.
func (s *Scheduler[R]) retryEarly() {
	if s.clock.now.Sub(s.retries.retriedEarlyAt) < s.cfg.MaxBackoff {
		return
	}
	s.retries.noteEarlyRetry(s.clock.now)
	for _, g := range s.retries.all {
		if s.mayRetryEarly(g) && g.due.After(s.clock.now) {
			s.setDue(g, s.clock.now)
		}
	}
}

// retryOldestFirst puts the oldest of p's records that may be poison first in line. It follows the success of a spare.
//
// Suppose that a poison record holds the broker's window, which ends in a run of 700 more. Only the discard of that
// oldest record lets good records in. If it waited behind the others, they would use up all spares before its turn.
func (s *Scheduler[R]) retryOldestFirst(p *partition[R]) {
	for r := p.head; r != nil; r = r.next {
		if r.retry != nil && s.mayRetryEarly(r.retry) {
			s.setDue(r.retry, r.retry.since)
			return
		}
	}
}

// mayRetryEarly reports whether g is the retry of a single record that may be poison, and has not asked for its delay.
func (s *Scheduler[R]) mayRetryEarly(g *retry[R]) bool {
	isOfOneRecord := g.live > 0 && g.history.hasFailedAlone()
	return isOfOneRecord && g.isSearched() && !g.hasRetryAfter(s.clock.now)
}

// setDue changes when the retry of a single record is due, and with that the record's place in its queue.
func (s *Scheduler[R]) setDue(g *retry[R], due time.Time) {
	r := g.records[0]
	s.unlist(r)
	g.due = due
	s.list(r)
}
