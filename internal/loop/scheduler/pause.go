package scheduler

import "time"

// pause is the state between [Pause] and [Resume].
type pause struct {
	isActive bool
	since    time.Time // when the pause began
	// drainUntil is when the pause stops starting calls that close gaps. It is zero if the pause starts none, as is the case
	// once no call has been running.
	drainUntil          time.Time
	hasReleasedUnpolled bool // this pause has had its [ReleaseUnpolled]
}

func (p *pause) begin(now time.Time) {
	p.isActive = true
	p.since = now
	p.hasReleasedUnpolled = false
}

func (p *pause) end() { p.isActive = false }

func (p *pause) beginDrain(until time.Time) { p.drainUntil = until }

func (p *pause) endDrain() { p.drainUntil = time.Time{} }

// isFinal reports whether the member is paused, and starts no further call.
func (p *pause) isFinal() bool { return p.isActive && p.drainUntil.IsZero() }

func (p *pause) noteUnpolledReleased() { p.hasReleasedUnpolled = true }

// beginPause pauses the member. With ByKey and running calls, it first drains for up to CallTimeout.
func (s *Scheduler[R]) beginPause() {
	s.settlePause()
	if s.pause.isActive {
		return
	}
	if s.cfg.Ordering == ByKey && len(s.calls.running) > 0 {
		s.pause.beginDrain(s.clock.now.Add(s.cfg.CallTimeout))
		s.findGaps(s.partitions)
	}
	s.pause.begin(s.clock.now)
}

// settlePause makes a pause final as soon as no call is running, so that the application can rely on it.
func (s *Scheduler[R]) settlePause() {
	if len(s.calls.running) == 0 {
		s.pause.endDrain()
	}
}
