package scheduler

// extraFetch lets a share group's member look for good records behind a long run of poison records.
//
// Suppose that a partition has a thousand poison records in a row. Each dead letter needs the success of another record,
// but [skips] stops the fetches at about 500 failing ones. So a member that lacks such a success makes one fetch of full
// size beyond that limit, and another if it still lacks one.
//
// The member cannot tell that run from an outage, in which a restart costs the locked records a delivery. So it makes no
// extra fetch once records arrive that are near the delivery limit.
type extraFetch[R comparable] struct {
	from *partition[R] // nil if no extra fetch is pending
}

// requestExtraFetch reports false if no extra fetch is allowed, or if the last one has not brought any records yet.
func (s *Scheduler[R]) requestExtraFetch(p *partition[R]) bool {
	if !s.deliveries.sawEarly || s.extraFetch.from != nil {
		return false
	}
	s.extraFetch.from = p
	return true
}

// fetchIfOutnumbered is a loop's reason for an extra fetch: others have succeeded while r failed, but too few of them. An
// outage alone is no reason, because a probe shows its end without a lock.
func (s *Scheduler[R]) fetchIfOutnumbered(r *Record[R], n need) {
	isShareLoop := !s.cfg.isOrdered() && !s.cfg.CannotUndoCalls
	if isShareLoop && n == needToken && r.retry.clockStarted {
		s.requestExtraFetch(r.partition)
	}
}

func (s *Scheduler[R]) cancelUnneededExtraFetch() {
	if p := s.extraFetch.from; p != nil && (p.failing == 0 || !s.needsEvidence()) {
		s.extraFetch.from = nil
	}
}
