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
	from *partition[R] // the partition that needs the extra fetch; nil if none is pending
}

func (f *extraFetch[R]) isPending() bool { return f.from != nil }

func (f *extraFetch[R]) begin(p *partition[R]) { f.from = p }

func (f *extraFetch[R]) end() { f.from = nil }

// requestExtraFetch has the next fetches include p, at full size, until one brings records. It does nothing and reports
// false if the last fetched records were near the delivery limit, or if the last extra fetch is still pending.
func (s *Scheduler[R]) requestExtraFetch(p *partition[R]) bool {
	if !s.deliveries.sawEarly || s.extraFetch.isPending() {
		return false
	}
	s.extraFetch.begin(p)
	return true
}

// fetchIfOutnumbered requests an extra fetch for a loop if others have succeeded while r failed, but too few of them. An
// outage alone is no reason, because a probe shows its end without a lock.
func (s *Scheduler[R]) fetchIfOutnumbered(r *Record[R], n need) {
	isShareLoop := !s.cfg.isOrdered() && !s.cfg.CannotUndoCalls
	haveTooFewSucceeded := n == needToken && r.retry.history.clockStarted
	if isShareLoop && haveTooFewSucceeded {
		s.requestExtraFetch(r.partition)
	}
}

// cancelUnneededExtraFetch withdraws the request once its partition has no failing record, or the search is over.
func (s *Scheduler[R]) cancelUnneededExtraFetch() {
	if !s.extraFetch.isPending() {
		return
	}
	if s.extraFetch.from.failing == 0 || !s.needsEvidence() {
		s.extraFetch.end()
	}
}
