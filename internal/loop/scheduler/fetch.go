package scheduler

import "time"

// fetchState describes the fetch in progress, and how the last one ended.
type fetchState struct {
	isRunning    bool
	isCancelable bool          // the running fetch may still get a [CancelFetch]
	startedAt    time.Time     // when the latest fetch began
	skipped      []PartitionID // the Skip of the latest fetch
	hasMore      bool          // the last fetch left records behind in the source
	hasLocked    bool          // the last fetch had [Fetched.HasLocked]
	isCrowded    bool          // the last fetch had [Fetched.IsCrowded]

	backoff throttle // delays the next fetch after a failure
	err     error    // why the last fetch failed; nil if it succeeded
}

// fetchTime is how long a commit waits for records that the source has announced.
const fetchTime = 10 * time.Millisecond

func (f *fetchState) begin(fetch Fetch, now time.Time) {
	f.isRunning = true
	f.isCancelable = !fetch.Drain
	f.startedAt = now
	f.skipped = fetch.Skip
}

func (f *fetchState) noteCanceled() { f.isCancelable = false }

func (f *fetchState) noteSupply(hasLocked, isCrowded bool) {
	f.hasLocked = hasLocked
	f.isCrowded = isCrowded
}

func (f *fetchState) end(hasMore bool) {
	f.isRunning = false
	f.isCancelable = false
	f.hasMore = hasMore
}

func (f *fetchState) noteError(err error) { f.err = err }

func (f *fetchState) forgetFailures() {
	f.backoff.reset()
	f.err = nil
}

// age returns how long the fetch in progress has been running, or 0 if there is none.
func (f *fetchState) age(now time.Time) time.Duration {
	if !f.isRunning {
		return 0
	}
	return now.Sub(f.startedAt)
}

// fetched takes the records of a fetch, and backs off if it has failed.
func (s *Scheduler[R]) fetched(e Fetched[R]) {
	s.fetch.end(e.More)
	s.fetch.noteSupply(e.HasLocked, e.IsCrowded)
	if !e.More && len(s.calls.running) == 0 {
		s.pending.setIdleAt(s.clock.now) // the commit need not wait for announced records any longer
	}
	s.policy.placeFetched(e)
	ranLong := s.clock.now.Sub(s.fetch.startedAt) > s.cfg.MaxBackoff
	if e.Failure == nil || ranLong {
		s.fetch.forgetFailures()
	}
	if e.Failure == nil {
		return
	}
	f := *e.Failure
	s.fetch.noteError(f.Err)
	if !f.Ends && !s.shutdown.isActive {
		f.Backoff = s.backOff(&s.fetch.backoff, firstBackoff, s.clock.seq)
	}
	s.report(f)
}

// regulateFetch starts a fetch, or cancels the one in progress, as the policy decides.
func (s *Scheduler[R]) regulateFetch() {
	records := s.policy.recordsToFetch()
	switch {
	case !s.fetch.isRunning && records > 0:
		s.startFetch(s.policy.planFetch(records))
	case s.fetch.isCancelable && s.policy.mustCancelFetch(records):
		s.fetch.noteCanceled()
		s.emit(CancelFetch{})
	}
}

// wantsNoRecords reports whether the member is paused, stopping or about to stop.
func (s *Scheduler[R]) wantsNoRecords() bool {
	return s.pause.isActive || s.shutdown.isActive || s.unwritables.ending != nil
}

// mayFetch checks the conditions for a fetch that both policies share.
func (s *Scheduler[R]) mayFetch() bool {
	if s.wantsNoRecords() || s.rebalance.isSuspended {
		return false
	}
	return s.policy.freeBytes() > 0 && s.clock.dueOrWake(s.fetch.backoff.until)
}

func (s *Scheduler[R]) startFetch(f Fetch) {
	s.fetch.begin(f, s.clock.now)
	s.emit(f)
}

// startDrainFetch fetches the records that a share group has locked already. It is not canceled.
func (s *Scheduler[R]) startDrainFetch() { s.startFetch(Fetch{Drain: true}) }
