package scheduler

import (
	"slices"
	"time"
)

// fetchPause spaces the fetches of a consumer group's member that has caught up, while new records would have to wait
// anyway: for the commit in progress, or for [Config.BatchWait]. Without it, the member sends a Fetch and starts a call
// for nearly every record, and those take most of its CPU time. A pause is a third of that wait, and at most
// maxFetchPause.
//
// kgo sends a broker's next Fetch when the last response is polled. So the first poll after a pause returns only what
// had arrived when the pause began, and the rest takes another round trip:
//
//  1. A pause lasts until the commit ends.
//  2. The next commit begins immediately, without the records of the last two pauses.
//  3. Those records wait for a whole further commit, which adds a third to the average latency.
//
// The member therefore stops pausing before it needs the records. It fetches freely once only EndTxn is left of the
// commit. If it knows when a batch will be complete, or when the next transaction can be written ahead, a pause takes at
// most half of the time that is left. A slow response then makes only the last few records late.
//
// A share group does not pause. Its records are locked from when the broker returns them, and its serial calls fetch
// nothing during a commit in any case.
type fetchPause struct {
	fetchedAt    time.Time // when the last fetch returned
	isCaughtUp   bool      // that fetch had records, and left no backlog
	coveredUntil time.Time // the buffer has the records that had reached the brokers by this time

	roundTrip  time.Duration // the last [Fetched.RoundTrip]
	lastCall   time.Duration // how long the call took that has returned last
	lastCommit time.Duration // how long the last successful commit took
}

const (
	pausesPerWait = 3
	maxFetchPause = 30 * time.Millisecond
	// minFetchPause is the resolution of timers in an idle process.
	minFetchPause = time.Millisecond
	// callWeight is by how many times the duration of a call shortens a pause. A call that starts after the last pause must
	// return during EndTxn, which is about a quarter of the commit. If it does not, its records miss the next commit.
	callWeight = 4
)

// noteFetch begins a pause if the member has caught up. startedAt is when the fetch began.
func (fp *fetchPause) noteFetch(isCaughtUp bool, roundTrip time.Duration, startedAt, now time.Time) {
	fp.coveredUntil = now
	if startedAt.After(fp.fetchedAt) { // kgo may have had the response since the last fetch
		fp.coveredUntil = fp.fetchedAt
	}
	fp.fetchedAt = now
	fp.roundTrip = roundTrip
	fp.isCaughtUp = isCaughtUp
}

func (fp *fetchPause) noteCall(took time.Duration) { fp.lastCall = took }

func (fp *fetchPause) noteCommit(took time.Duration) { fp.lastCommit = took }

// end returns when a pause of some length ends, or zero if there is none. neededAt is when the member must have the
// latest records, or zero if that is unknown.
func (fp *fetchPause) end(length time.Duration, neededAt time.Time) time.Time {
	// A shorter pause would save few requests, and belongs to a commit whose EndTxn is too short to make up for it.
	isWorthwhile := fp.roundTrip > 0 && length >= 2*(fp.roundTrip+minFetchPause)
	if !isWorthwhile {
		return time.Time{}
	}
	if !neededAt.IsZero() {
		timeLeft := neededAt.Sub(fp.fetchedAt) - fp.roundTrip
		length = min(length, timeLeft/2)
	}
	if length < minFetchPause {
		return time.Time{}
	}
	return fp.fetchedAt.Add(length)
}

func pauseDuring(wait time.Duration) time.Duration { return min(wait/pausesPerWait, maxFetchPause) }

// isCaughtUp reports whether a fetch, whose records are placed already, has reached the end of every partition. One
// that was interrupted shows nothing about that.
func (s *Scheduler[R]) isCaughtUp(e Fetched[R]) bool {
	if len(e.Batches) == 0 || e.More || s.quota.isRationing() {
		return false
	}
	return !slices.ContainsFunc(s.partitions, func(p *partition[R]) bool { return p.lag() > 0 })
}

// pausesFetching reports whether the next fetch must wait. If so, it arranges for a Tick.
//
// With BatchWait, only a batch that is waiting pauses. A pause before its first record would prolong that record's wait.
func (s *Scheduler[R]) pausesFetching() bool {
	switch {
	case s.fetch.isRunning || !s.fetchPause.isCaughtUp:
		return false
	case s.cfg.BatchWait > 0:
		return !s.clock.dueOrWake(s.batchPauseEnd())
	}
	return !s.clock.dueOrWake(s.commitPauseEnd())
}

// commitPauseEnd returns when the pause during a commit ends, or zero if there is none.
func (s *Scheduler[R]) commitPauseEnd() time.Time {
	if s.destination.operation != opCommit || s.destination.hasOffsets {
		return time.Time{}
	}
	fp := &s.fetchPause
	length := pauseDuring(fp.lastCommit) - callWeight*fp.lastCall
	if s.writeAhead.isOpen {
		return fp.end(length, time.Time{})
	}
	return fp.end(length, s.pending.commitAt) // from then on, the next transaction may be written ahead
}

// batchPauseEnd returns when the pause during BatchWait ends, or zero if there is none.
func (s *Scheduler[R]) batchPauseEnd() time.Time {
	if !s.batch.isWaiting {
		return time.Time{}
	}
	fp := &s.fetchPause
	return fp.end(pauseDuring(s.cfg.BatchWait), s.batch.expectedEnd(s.cfg.BatchWait, s.batchSize(), fp.coveredUntil))
}
