package transport

import (
	"time"
)

const (
	// shortestPause is the resolution of runtime timers in an idle process. Shorter pauses
	// are skipped; the round trip of the next poll serves as the pause.
	shortestPause = time.Millisecond
	// maxImmediatePolls limits the number of consecutive polls without a pause.
	maxImmediatePolls = 8
	// brokerBackoff is how long a broker sleeps if a write arrives before the markers.
	brokerBackoff = 20 * time.Millisecond
	// longestUsual keeps a leaderless partition from skewing the estimate.
	longestUsual = 250 * time.Millisecond
	// distant is the round trip from which a write guesses that the markers are written.
	distant = time.Millisecond
	// fewSessions is how many busy sessions of one coordinator are not worth a shared poll.
	fewSessions = 16
	// uncheckedGuesses is how many transactions in a row may rely on an estimate that polls have just confirmed.
	uncheckedGuesses = 3
)

// markerPace decides when to poll a coordinator for markers, and when to write without waiting for
// a poll's response.
//
// It estimates how long the coordinator's markers usually take. If a round trip takes 1 ms or more,
// waiting for the last poll's response would cost more than an occasional backoff, so the write leaves
// at the estimated time. Polls then only correct the estimate, and become rarer with more busy
// sessions. Each poll wakes the process twice, and so costs more CPU time than the Produce. While the estimate holds,
// most transactions of a lone session therefore send only the first poll, which the broker needs: see earliest.
//
// A write never guesses if sessions must share connections, because its backoff would stall the others.
// They must with a fixed number of lanes, or with more than MaxLanes busy sessions per coordinator.
// Where writes wait for polls and more than fewSessions are busy, a poll waits for others to join it:
// see slackFor.
type markerPace struct {
	roundTrip time.Duration // moving average of the round trips of recent polls
	shortest  time.Duration // shortest recent round trip: the network's share, without queues
	// usual is the time after an EndTxn response at which a poll usually finds the markers.
	usual time.Duration
	// wasWritten means that the first poll for the last markers found them.
	wasWritten bool
	// trustedGuesses is how many more transactions may stop polling before they have seen their markers.
	trustedGuesses int
}

// expected returns when a write for m may leave without confirmation, or zero if it must not. The
// write reaches the coordinator through the partition's leader, so half a round trip later than a
// poll would.
//
// A wrong guess costs the broker's backoff. That is not worth the gain if round trips are short, or if
// other sessions share the connection.
func (p *markerPace) expected(m *Markers) time.Time {
	isNearby := p.shortest < distant
	hasEstimate := p.usual != 0
	if isNearby || !hasEstimate || !m.hasOwnLane {
		return time.Time{}
	}
	return m.ended.Add(p.usual - p.roundTrip/2)
}

// isOverdue reports whether a write for m may leave now, even if the estimate is not yet good enough for expected.
// That takes dozens of polls, each of which would cost a session that pauses between transactions a round trip.
func (p *markerPace) isOverdue(m *Markers) bool {
	return p.wasWritten && m.hasOwnLane && time.Since(m.ended) > 2*brokerBackoff+4*p.usual
}

// earliest returns the earliest useful time to poll for m: shortly before the usual time, and then
// whenever the elapsed time has grown by a quarter.
//
// One poll goes at half the usual time. A quiet broker does not replicate the transaction's
// completion until some request arrives, so an estimate from later polls alone could only grow.
func (p *markerPace) earliest(m *Markers) time.Time {
	if m.misses == 0 {
		return m.ended.Add(p.usual / 2)
	}
	pause := min(m.missingFor/4, brokerBackoff)
	if m.misses >= maxImmediatePolls {
		pause = max(pause, 2*shortestPause)
	}
	return m.ended.Add(max(m.missingFor+pause, p.usual*5/6))
}

// latest returns the time by which a poll must be sent for m if it has not shared another. If m need
// not wait for it, the poll only corrects the estimate, and the requests of other sessions keep the
// broker awake.
func (p *markerPace) latest(m *Markers) time.Time {
	if m.guess.IsZero() {
		return p.earliest(m).Add(m.slack)
	}
	return p.earliest(m).Add(p.usual * time.Duration(min(m.others, fewSessions)) / fewSessions)
}

// trustGuess reports whether polling for m may stop although its markers are missing, because its write will not wait
// for them. If so, it counts that.
//
// Only a lone session's first poll is so early that it misses quick and slow markers alike. Beside other sessions, that
// poll comes later and finds the quick ones. If it stopped there, the estimate would learn only from those, and fall.
func (p *markerPace) trustGuess(m *Markers) bool {
	onlyGuessWaits := !m.guess.IsZero() && !m.needsProof && m.twin == nil
	wasEarlyPoll := m.misses == 1 && m.others == 0
	if !onlyGuessWaits || !wasEarlyPoll || p.trustedGuesses == 0 {
		return false
	}
	p.trustedGuesses--
	return true
}

// slackFor returns how long markers may wait to share a poll with others: a third of their
// transaction's duration. Sessions that are released together also produce and commit
// together, so the broker needs fewer internal requests to serve them.
func slackFor(others uint64, took time.Duration) time.Duration {
	if others < fewSessions {
		return 0
	}
	return min(took/3, brokerBackoff)
}

// learnRoundTrip updates roundTrip and shortest with the duration of a poll.
func (p *markerPace) learnRoundTrip(took time.Duration) {
	if p.roundTrip == 0 {
		p.roundTrip = min(took, distant) // the first poll may have had to connect
		p.shortest = p.roundTrip / 2
	}
	p.shortest = min(took, p.shortest+p.shortest/64+time.Microsecond)
	p.roundTrip += (min(took, 2*p.roundTrip+shortestPause) - p.roundTrip) / 8
}

// learn moves the estimate if markers that a poll found after foundAfter contradict it. One slow
// transaction raises it only slightly.
//
// Nearby, the estimate only times the polls, and settles at the median. For guesses it settles where
// the backoffs of those that fail cost about as much as the round trip that each saves.
func (p *markerPace) learn(missingFor, foundAfter time.Duration) {
	const step = 1.0 / 6
	p.wasWritten = missingFor == 0
	failures := 0.5
	if p.shortest >= distant {
		failures = min(failures, float64(p.roundTrip)/float64(p.roundTrip+brokerBackoff))
	}
	p.trustedGuesses = 0
	switch {
	case p.usual == 0:
		p.usual = min(max(missingFor+p.roundTrip, shortestPause/2), brokerBackoff)
	case missingFor >= p.usual:
		p.usual += time.Duration(float64(p.usual) * step * (1 - failures))
	case foundAfter <= p.usual*2/3: // it is far too high
		p.usual -= time.Duration(float64(p.usual) * step)
	case foundAfter <= p.usual:
		p.usual -= time.Duration(float64(p.usual) * step * failures)
		p.trustedGuesses = uncheckedGuesses
	default:
		p.trustedGuesses = uncheckedGuesses
	}
	p.usual = min(p.usual, longestUsual)
}

// longAgo returns the age at which markers are assumed to be written without polling.
func (p *markerPace) longAgo() time.Duration { return 100*time.Millisecond + 4*p.usual }

// pauseUntil returns how long to pause from now until t.
func pauseUntil(t, now time.Time) time.Duration {
	if d := t.Sub(now); d >= shortestPause {
		return d
	}
	return 0
}
