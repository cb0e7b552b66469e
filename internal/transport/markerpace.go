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
	// longestPause is how long the broker would sleep if the client did not poll.
	longestPause = 20 * time.Millisecond
	// longestUsual keeps a leaderless partition from skewing the average.
	longestUsual = 100 * time.Millisecond
)

// markerPace decides when to poll a coordinator for markers.
type markerPace struct {
	// usual is a moving average of how long markers were observed to be missing. Measuring
	// until they were observed to be written would include the pauses, and that feedback
	// would make the pauses grow.
	usual time.Duration
}

// earliest returns the earliest useful time to poll for m: first after the usual delay,
// then whenever the elapsed time has grown by a quarter.
func (p *markerPace) earliest(m *Markers) time.Time {
	if m.misses == 0 {
		return m.ended.Add(p.usual)
	}
	pause := min(m.missingFor/4, longestPause)
	if m.misses >= maxImmediatePolls {
		pause = max(pause, 2*shortestPause)
	}
	return m.ended.Add(m.missingFor + pause)
}

// latest returns the time by which a poll must be sent for m if it has not shared another.
func (p *markerPace) latest(m *Markers) time.Time { return p.earliest(m).Add(m.slack) }

// slackAfter returns how long m may wait to share a poll with others: a third of its
// transaction's duration. Sessions that are released together also produce and commit
// together, so the broker needs fewer internal requests to serve them.
//
// last belongs to the previous transaction of the same ID. If few other transactions have
// ended since, there are none worth waiting for.
func (m *Markers) slackAfter(last *Markers, took time.Duration) time.Duration {
	const few = 16
	if last == nil || last.poller != m.poller || m.number-last.number <= few {
		return 0
	}
	return min(took/3, longestPause)
}

// learn updates the average with how long now-written markers were observed to be missing.
// One slow transaction can raise it only slightly.
func (p *markerPace) learn(missingFor time.Duration) {
	p.usual += (min(missingFor, 2*p.usual+shortestPause, longestUsual) - p.usual) / 8
}

// longAgo returns the age at which markers are assumed to be written without polling.
func (p *markerPace) longAgo() time.Duration { return longestUsual + 8*p.usual }

// pauseUntil returns how long to pause from now until t.
func pauseUntil(t, now time.Time) time.Duration {
	if d := t.Sub(now); d >= shortestPause {
		return d
	}
	return 0
}
