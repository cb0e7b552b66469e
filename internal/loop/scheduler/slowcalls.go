package scheduler

import (
	"slices"
	"time"
)

// slowCalls keeps a partition from waiting for two slow calls in a row (rule 10). Its state lasts for one
// congestion.
type slowCalls struct {
	slowCall     time.Duration // how long they take; 0 if there was none
	failedSlowly bool          // the last call
	wasShort     bool          // the last call; see leavesOutBacklog
	misjudged    int           // short calls in a row that were slow
	fullUntil    time.Time     // no call is short before that
	bisectUntil  time.Time     // see waitsForBisection
}

// After maxMisjudged, only one call in about fullCalls is short, until one is quick again. If every call
// takes a second, trying each of a hundred partitions alone would take a hundred seconds.
const maxMisjudged, fullCalls = 2, 20

func (s *Scheduler[R]) noteCallTime(c *Call[R]) {
	took := s.now.Sub(c.Began)
	s.wasShort, s.failedSlowly = c.isShort && took < congestedAfter, c.state == callFinished && took >= SlowCall
	if s.wasShort {
		s.misjudged = 0
	}
	if took < congestedAfter {
		return
	}
	if s.slowCall = max(took, average(s.slowCall, took)); c.isShort {
		if s.misjudged++; s.misjudged >= maxMisjudged {
			s.fullUntil = s.now.Add(fullCalls * took)
		}
	}
}

// leavesOutBacklog reports whether a serial call that has some work so far ends before the records of next.
//
// Suppose that a full call takes five seconds. A new record waits for the running call, and would wait
// five more seconds if its own call were filled up from the backlog. But some handlers take as long
// for one record as for 500. So a short call must be much quicker than a full one, and cannot follow another.
// A share group locks only a few seconds of work, and so has no backlog to leave out.
func (s *Scheduler[R]) leavesOutBacklog(work time.Duration, next *partition[R]) bool {
	mayBeSlow := s.hasBacklog(next) || next.recordTime == 0 || next.isDoubted || s.workOf(next) >= turnTime
	isQuick := work < s.slowCall/3 && !s.now.Before(s.fullUntil)
	return s.isCongested && s.cfg.isOrdered() && isQuick && mayBeSlow && !s.wasShort
}

// waitsForBisection reports whether p's fresh records wait because a batch of several partitions has just
// failed. Otherwise a slow call would follow each step that gets the healthy partitions out of it.
func (s *Scheduler[R]) waitsForBisection(p *partition[R]) bool {
	return s.slowCall > 0 && s.hasBacklog(p) && !s.hasCome(s.bisectUntil) &&
		slices.ContainsFunc(s.lines[split], func(t ticket[R]) bool { return !s.hasBacklog(t.partition) })
}

func (s *Scheduler[R]) isUnexpectedlySlow(c *Call[R], p *partition[R]) bool {
	return s.isCongested && !p.hasFailed && s.now.Sub(c.Began) >= max(turnTime, 4*p.recordTime*time.Duration(len(c.records)))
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
func (s *Scheduler[R]) doubtTopic(p *partition[R]) {
	if s.rotatedAt = s.now; p.isDoubted {
		return
	}
	for _, other := range s.partitions {
		if other.id.Topic == p.id.Topic && !other.isDoubted && (p.recordTime > 0 || other.recordTime == 0) {
			other.isDoubted = true
			s.updateTickets(other)
		}
	}
}
