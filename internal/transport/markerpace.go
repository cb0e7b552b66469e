package transport

import (
	"time"
)

const (
	// shortestPause is the resolution of the runtime's timers in an idle process. Instead of
	// a shorter pause, the next question follows at once: its round trip is the pause.
	shortestPause = time.Millisecond
	// questionsInARow is how many may follow one another like that.
	questionsInARow = 8
	// longestPause is what the broker would sleep if nobody asked.
	longestPause = 20 * time.Millisecond
	// longestUsual keeps a partition without a leader from spoiling the average.
	longestUsual = 100 * time.Millisecond
)

// markerPace decides when a coordinator is asked for markers.
type markerPace struct {
	// usual is a moving average of how long markers were seen to be missing. The time
	// until they were seen to be written would include the pauses, which would then make
	// themselves longer.
	usual time.Duration
}

// earliest returns from when on m is worth a question: first after the usual time, and then
// each time that it has taken a quarter longer.
func (p *markerPace) earliest(m *Markers) time.Time {
	if m.misses == 0 {
		return m.ended.Add(p.usual)
	}
	pause := min(m.missingFor/4, longestPause)
	if m.misses >= questionsInARow {
		pause = max(pause, 2*shortestPause)
	}
	return m.ended.Add(m.missingFor + pause)
}

// latest returns when a question has to leave for m, if none has left for others.
func (p *markerPace) latest(m *Markers) time.Time { return p.earliest(m).Add(m.slack) }

// slackAfter returns how long m may wait for others to share its question: a third of the
// time that its transaction took. Sessions that are released together also produce and
// commit together, so the broker serves them with fewer requests of its own.
//
// last is from the same id's transaction before. If few others have ended since, there is
// nobody to wait for.
func (m *Markers) slackAfter(last *Markers, took time.Duration) time.Duration {
	const few = 16
	if last == nil || last.asker != m.asker || m.number-last.number <= few {
		return 0
	}
	return min(took/3, longestPause)
}

// learn notes for how long markers that are now written were seen to be missing. One slow
// transaction can raise the average only by a small step.
func (p *markerPace) learn(missingFor time.Duration) {
	p.usual += (min(missingFor, 2*p.usual+shortestPause, longestUsual) - p.usual) / 8
}

// longAgo returns the time after which markers are taken for written without a question.
func (p *markerPace) longAgo() time.Duration { return longestUsual + 8*p.usual }

// pauseUntil returns how long to pause from now until t.
func pauseUntil(t, now time.Time) time.Duration {
	if d := t.Sub(now); d >= shortestPause {
		return d
	}
	return 0
}
