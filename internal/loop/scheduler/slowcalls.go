package scheduler

import (
	"slices"
	"time"
)

// slowCalls keeps a partition from waiting for two slow calls in a row (rule 10). It is part of [turns], and its state
// lasts for one congestion.
type slowCalls struct {
	took        time.Duration // how long they take; 0 if there was none
	hasFailed   bool          // the last call was slow and has failed
	misjudged   int           // short calls in a row that were slow
	fullUntil   time.Time     // no call is short before that
	bisectUntil time.Time     // see waitsForBisection
}

// After maxMisjudged, only one call in about fullCalls is short, until one is quick again. If every call
// takes a second, trying each of a hundred partitions alone would take a hundred seconds.
const maxMisjudged, fullCalls = 2, 20

// note follows each call.
func (s *slowCalls) note(now time.Time, took time.Duration, isShort, wasUndone bool) {
	if s.hasFailed = wasUndone && took >= SlowCall; took < congestedAfter {
		if isShort {
			s.misjudged = 0
		}
		return
	}
	if s.took = max(took, average(s.took, took)); isShort {
		if s.misjudged++; s.misjudged >= maxMisjudged {
			s.fullUntil = now.Add(fullCalls * took)
		}
	}
}

// leavesOutBacklog reports whether a serial call that began with first, and has some work so far, ends before the
// records of next.
//
// Suppose that a full call takes five seconds. A new record waits for the running call, and would wait
// five more seconds if its own call were filled up from the backlog. But some handlers take as long
// for one record as for 500. So a short call must be much quicker than a full one.
func (t *turns[R]) leavesOutBacklog(first, next *partition[R], work time.Duration, now time.Time) bool {
	if !t.isOn || t.hasBacklog(first) {
		return false
	}
	mayBeSlow := t.hasBacklog(next) || next.recordTime == 0 || next.isDoubted || t.workOf(next) >= turnTime
	isQuick := work < t.slow.took/3 && !now.Before(t.slow.fullUntil)
	return isQuick && mayBeSlow
}

// waitsForBisection reports whether p's fresh records wait because a batch of several partitions has just
// failed. Otherwise a slow call would follow each step that gets the healthy partitions out of it.
func (t *turns[R]) waitsForBisection(p *partition[R], hasCome func(time.Time) bool) bool {
	return t.slow.took > 0 && t.hasBacklog(p) && !hasCome(t.slow.bisectUntil) &&
		slices.ContainsFunc(t.lines[split], func(other ticket[R]) bool { return !t.hasBacklog(other.partition) })
}

func (t *turns[R]) isUnexpectedlySlow(p *partition[R], records int, took time.Duration) bool {
	return t.isOn && !p.hasFailed && took >= max(turnTime, 4*p.recordTime*time.Duration(records))
}

func (c *Call[R]) hasOnlyTopic(topic string) bool {
	return !slices.ContainsFunc(c.records, func(r *Record[R]) bool { return r.partition.id.Topic != topic })
}

// doubtTopic follows a call that has shown p to be slower than expected.
//
// Suppose that the service behind one topic slows down. Its twelve partitions all still look quick, so
// another topic would wait for a slow call of each. So the first such call puts the other eleven in doubt.
// Their slow calls raise no new doubt, or a partition that has proved quick would lose its place again.
// If this was p's first call, nothing has slowed down, so only partitions of unknown speed are in doubt.
func (t *turns[R]) doubtTopic(p *partition[R], partitions []*partition[R]) {
	if p.isDoubted {
		return
	}
	for _, other := range partitions {
		if other.id.Topic == p.id.Topic && !other.isDoubted && (p.recordTime > 0 || other.recordTime == 0) {
			other.isDoubted = true
			t.update(other)
		}
	}
}
