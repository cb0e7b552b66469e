package scheduler

import (
	"slices"
	"time"
)

// slowCalls keeps a partition from waiting for two slow calls in a row (rule 10). It is part of [turns], and its state
// lasts for one congestion.
type slowCalls struct {
	took        time.Duration // about how long a slow call takes; 0 if there was none
	recordTime  time.Duration // the time per record of the last slow call that was not short
	hasFailed   bool          // the last call was slow and has failed
	misjudged   int           // how many short calls in a row were slow
	fullUntil   time.Time     // no call is short before this time
	bisectUntil time.Time     // until this time, backlogs wait for a bisection: see waitsForBisection

	recent   time.Duration // like took, but 0 once calls have been quick for slowCallMemory
	recentAt time.Time     // when the last slow call returned
}

// slowCallMemory is how long a slow call predicts the length of turns. Otherwise one timeout would make backlogs overdue for
// the rest of the congestion.
const slowCallMemory = 5 * time.Second

// After maxMisjudged, only one call in about fullCalls is short, until one is quick again. If every call
// takes a second, trying each of a hundred partitions alone would take a hundred seconds.
const (
	maxMisjudged = 2
	fullCalls    = 20
)

func (sc *slowCalls) reset() { *sc = slowCalls{} }

// timing is how long some records have taken.
type timing struct {
	records int
	took    time.Duration
}

// note learns from a call how long slow calls take, and whether short calls are any quicker.
func (sc *slowCalls) note(now time.Time, call timing, isShort, wasUndone bool) {
	took := call.took
	sc.hasFailed = wasUndone && took >= SlowCall
	if took < congestedAfter {
		if now.Sub(sc.recentAt) > slowCallMemory {
			sc.recent = 0
		}
		if isShort {
			sc.misjudged = 0
		}
		return
	}
	sc.took = max(took, average(sc.took, took))
	sc.recent = max(took, average(sc.recent, took))
	sc.recentAt = now
	if !isShort {
		sc.recordTime = took / time.Duration(max(1, call.records))
		return
	}
	sc.misjudged++
	if sc.misjudged >= maxMisjudged {
		sc.fullUntil = now.Add(fullCalls * took)
	}
}

// beginBisection records the first failure of a batch of several partitions.
func (sc *slowCalls) beginBisection(now time.Time) { sc.bisectUntil = now.Add(SlowCall) }

// goesBeforeRetries reports whether p's fresh records run next, whichever queue has the turn. A partition that keeps up must
// not wait for two slow failing calls in a row.
func (t *turns[R]) goesBeforeRetries(p *partition[R]) bool {
	return t.slow.hasFailed && !t.hasBacklog(p)
}

// leavesOutBacklog reports whether a serial call that began with first, and has some work so far, ends before the
// records of next.
//
// Suppose that a full call takes five seconds. A new record waits for the running call, and would wait
// five more seconds if its own call were filled up from the backlog. But some handlers take as long
// for one record as for 500. So a short call must be much quicker than a full one.
//
// A quick backlog gets short calls too, or it would advance by only its quota for each slow call.
func (t *turns[R]) leavesOutBacklog(first, next *partition[R], work time.Duration, now time.Time) bool {
	isQuickerBacklog := t.isMuchQuicker(first) && !first.turns.hasFailed
	if !t.isOn || t.hasBacklog(first) && !isQuickerBacklog {
		return false
	}
	isSpeedUncertain := next.turns.recordTime == 0 || next.turns.isDoubted
	mayBeSlow := t.hasBacklog(next) || isSpeedUncertain || t.workOf(next) >= callTurnTime
	isQuick := work < t.slow.took/3 && !now.Before(t.slow.fullUntil)
	return isQuick && mayBeSlow
}

// isMuchQuicker reports whether p's records take at most a quarter of the time of those in slow calls.
func (t *turns[R]) isMuchQuicker(p *partition[R]) bool {
	return p.turns.recordTime > 0 && 4*p.turns.recordTime <= t.slow.recordTime
}

// waitsForBisection reports whether p's fresh records wait because a batch of several partitions has just
// failed. Otherwise a slow call would follow each step that gets the healthy partitions out of it.
func (t *turns[R]) waitsForBisection(p *partition[R], clock *clock) bool {
	mayBeSlow := t.slow.took > 0 && t.hasBacklog(p)
	if !mayBeSlow || clock.dueOrWake(t.slow.bisectUntil) {
		return false
	}
	return slices.ContainsFunc(t.lines[split], func(other ticket[R]) bool { return !t.hasBacklog(other.partition) })
}

// isUnexpectedlySlow reports whether a call has taken a whole turn, and four times as long as p's speed predicts.
func (t *turns[R]) isUnexpectedlySlow(p *partition[R], records int, took time.Duration) bool {
	expected := p.turns.recordTime * time.Duration(records)
	return t.isOn && !p.turns.hasFailed && took >= max(callTurnTime, 4*expected)
}

func (c *Call[R]) hasOnlyTopic(topic string) bool {
	return !slices.ContainsFunc(c.records, func(r *Record[R]) bool { return r.partition.id.Topic != topic })
}

// doubtTopic puts the speeds of the partitions of p's topic in doubt, because a call has shown p to be slower than expected.
//
// Suppose that the service behind one topic slows down. Its twelve partitions all still look quick, so
// another topic would wait for a slow call of each. So the first such call puts the other eleven in doubt.
// Their slow calls raise no new doubt, or a partition that has proved quick would lose its place again.
// If this was p's first call, nothing has slowed down, so only partitions of unknown speed are in doubt.
func (t *turns[R]) doubtTopic(p *partition[R], partitions []*partition[R]) {
	if p.turns.isDoubted {
		return
	}
	hasSlowedDown := p.turns.recordTime > 0
	for _, other := range partitions {
		if other.id.Topic != p.id.Topic || other.turns.isDoubted {
			continue
		}
		if hasSlowedDown || other.turns.recordTime == 0 {
			other.turns.isDoubted = true
			t.update(other)
		}
	}
}
