package scheduler

// retryEarly ends the backoffs of the records that may be poison. It follows the success of a record that had failed
// many times, which suggests that a partial outage has ended.
//
// Suppose that a sink's shard is up for five seconds of each minute. A record whose backoff has grown to ten seconds can
// miss all of those moments, and would be discarded although the sink had time to write it.
//
// It does so at most once per MaxBackoff. Otherwise each record that recovers would repeat the calls of all poison records.
func (s *Scheduler[R]) retryEarly() {
	if s.now.Sub(s.retriedEarlyAt) < s.cfg.MaxBackoff {
		return
	}
	s.retriedEarlyAt = s.now
	for _, g := range s.groups {
		isInBackoff := g.live > 0 && g.isAlone() && g.due.After(s.now)
		hasRetryAfter := g.notBefore.After(s.now)
		if !isInBackoff || hasRetryAfter || !g.isSearched() {
			continue
		}
		r := g.records[0] // a record that has failed alone has a retry of its own
		s.unlist(r)
		g.due = s.now
		s.list(r)
	}
}
