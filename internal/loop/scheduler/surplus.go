package scheduler

import "time"

// surplus gives a share group those records back that wait behind unexpectedly slow calls (rule 13).
//
// Suppose that a member has locked 2,000 quick records, and the fifth takes a minute. The others would wait for it, while
// other members are idle. So once the calls have kept the last fetch's records waiting for too long, the member looks for
// other members that could run them. If there are some, it releases the records that are [Record.Untouched], including
// those that a running call has not reached. A record therefore loses at most one delivery.
//
// Only the time of healthy calls counts. During an outage or a slow commit, no other member would do better.
type surplus struct {
	patience time.Duration // how long the last fetch's records may wait; 0 if the member could not have locked fewer
	waited   time.Duration // for how long they have waited
	isAsking bool          // a [FindHelpers] is in progress
	step     handover
}

// handover is how far a member has come in releasing its surplus. From the decision until a call can start, it fetches
// nothing, or it would lock the same records again.
type handover uint8

const (
	noHandover     handover = iota
	handoverIsDue           // the release waits for the end of a canceled fetch
	handoverIsDone          // the records are released
)

// expect begins the wait of newly fetched records.
func (su *surplus) expect(patience time.Duration) {
	su.patience = patience
	su.waited = 0
}

func (su *surplus) advance(d time.Duration) { su.waited += d }

func (su *surplus) setAsking(isAsking bool) { su.isAsking = isAsking }

func (su *surplus) setStep(step handover) { su.step = step }

func (su *surplus) stopsFetches() bool { return su.step != noHandover }

// noteLocked starts the wait of the records of a fetch.
func (s *Scheduler[R]) noteLocked() {
	if couldLockLess := s.lockSize.Records() > s.cfg.Concurrency; couldLockLess {
		s.surplus.expect(s.lockSize.Patience())
	} else {
		s.surplus.expect(0)
	}
}

// isHeldUpByCalls reports whether a share group's records could only be waiting because all calls are busy.
func (s *Scheduler[R]) isHeldUpByCalls() bool {
	isBusy := len(s.calls.running) >= s.cfg.Concurrency
	return s.surplus.patience > 0 && isBusy && s.retries.failing == 0 && !s.wantsNoRecords()
}

// hasWaitingRecords reports whether the member has locked records that the application may not have reached.
func (s *Scheduler[R]) hasWaitingRecords() bool {
	mayHaveTail := s.cfg.StopsAtRecord && s.cfg.isSerial() && len(s.calls.running[0].records) > 1
	return s.queued > 0 || s.fetch.hasLocked || mayHaveTail
}

// watchSurplus looks for other members once records have waited for too long, and releases the records to them.
func (s *Scheduler[R]) watchSurplus() {
	switch {
	case len(s.calls.running) < s.cfg.Concurrency:
		s.surplus.setStep(noHandover)
	case s.surplus.step == handoverIsDue && !s.fetch.isRunning:
		s.surplus.setStep(handoverIsDone)
		s.emit(ReleaseUnpolled{})
		s.releaseUntouched()
	}
	if s.surplus.isAsking || !s.isHeldUpByCalls() || !s.hasWaitingRecords() {
		return
	}
	if s.clock.dueOrWake(s.clock.now.Add(s.surplus.patience - s.surplus.waited)) {
		s.surplus.setAsking(true)
		s.emit(FindHelpers{})
	}
}

// helpersFound has the waiting records released if another member can run them. Otherwise the wait begins again, since one
// may join.
func (s *Scheduler[R]) helpersFound(e HelpersFound[R]) {
	s.surplus.setAsking(false)
	isStillOverdue := s.isHeldUpByCalls() && s.surplus.waited >= s.surplus.patience
	if !isStillOverdue {
		return
	}
	if !e.HasHelpers {
		s.surplus.expect(s.surplus.patience)
		return
	}
	s.surplus.expect(0)
	s.surplus.setStep(handoverIsDue)
	for _, c := range s.calls.running {
		if begun, ok := e.EndAfterCurrent(c); ok {
			s.takeBackTail(c, begun)
		}
	}
}

// takeBackTail queues the records of a running call again, except for the first ones, which it has begun.
func (s *Scheduler[R]) takeBackTail(c *Call[R], begun int) {
	if c.Probe || c.state != callRunning || len(c.records) != len(c.Records) {
		return
	}
	for _, r := range c.records[begun:] {
		wasUntouched := r.Untouched
		c.bytes -= int64(r.Size)
		s.requeue(r, c)
		r.Untouched = wasUntouched
	}
	c.records = c.records[:begun]
}
