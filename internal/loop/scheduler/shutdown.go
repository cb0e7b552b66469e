package scheduler

import (
	"slices"
	"time"
)

// shutdown is the state from [Stop], or from a failure that ends the loop, until [Exit].
type shutdown struct {
	isActive bool
	stuckAt  time.Time // when the calls that are still running count as stuck
	// lastChanceUntil is when the shutdown stops starting calls of last deliveries: see isLastChance. It is zero if it starts none.
	lastChanceUntil time.Time
	// hasFailedTxn means that a commit has failed during the shutdown, or that a transaction's failure has caused it. Offsets
	// are then no longer committed without calls.
	hasFailedTxn     bool
	hasDrainedSource bool // a share group has started its last fetch, for the records that the source has locked
	hasExited        bool
}

func (sd *shutdown) begin(now time.Time, stopTimeout time.Duration) {
	sd.isActive = true
	sd.stuckAt = now.Add(stopTimeout + StuckAfter)
	sd.lastChanceUntil = now.Add(stopTimeout / 2)
}

// noteFailedCommit records the failure of a commit, which matters only during the shutdown.
func (sd *shutdown) noteFailedCommit() { sd.hasFailedTxn = sd.isActive }

// noteBrokenDestination records that a transaction has failed in a way that ends the loop.
func (sd *shutdown) noteBrokenDestination() {
	sd.hasFailedTxn = true
	sd.lastChanceUntil = time.Time{}
}

func (sd *shutdown) noteSourceDrained() { sd.hasDrainedSource = true }

func (sd *shutdown) exit() { sd.hasExited = true }

// stop begins the shutdown, unless it has begun.
func (s *Scheduler[R]) stop() {
	if s.shutdown.isActive {
		return
	}
	s.tidy()
	s.startDrain(s.partitions, min(drainTime, s.cfg.StopTimeout/2))
	s.shutdown.begin(s.clock.now, s.cfg.StopTimeout)
	if s.policy.refreshesOffsetsAtStop() {
		s.refresh.setPending(true)
	}
	s.emit(Stopping{})
}

// finishStop exits once everything is committed or, in a share group, released.
func (s *Scheduler[R]) finishStop() {
	if !s.shutdown.isActive {
		return
	}
	waitsForCalls := len(s.calls.running) > 0 && !s.clock.dueOrWake(s.shutdown.stuckAt)
	waitsForDestination := len(s.pending.calls) > 0 || len(s.releases.waiting) > 0
	if waitsForCalls || waitsForDestination || !s.isDrained(s.partitions) {
		return
	}
	hasReleasedAll := s.policy.releaseBeforeExit()
	if !hasReleasedAll {
		return
	}
	s.reportStranded(s.partitions)
	s.dropAll(slices.Clone(s.partitions))
	for _, rev := range s.rebalance.revocations {
		s.emit(AllowRebalance{Allow: rev.allow})
	}
	s.shutdown.exit()
	s.emit(Exit{})
}
