package scheduler

// retryEarly ends the backoffs of the records that may be poison. It follows the success of a record that had failed
// many times, which suggests that a partial outage has ended.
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
		isInBackoff := g.live > 0 && g.history.hasFailedAlone() && g.due.After(s.clock.now)
		if !isInBackoff || g.hasRetryAfter(s.clock.now) || !g.isSearched() {
			continue
		}
		r := g.records[0] // a record that has failed alone has a retry of its own
		s.unlist(r)       // due orders its queue
		g.due = s.clock.now
		s.list(r)
	}
}
