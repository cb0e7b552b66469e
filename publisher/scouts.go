package publisher

import (
	"context"
	"time"
)

const (
	// A partition's next scout follows the last one after firstScoutDelay, plus scoutDelayFactor times the time since
	// the first one. The last scout's own ID may be what is stuck, but each further scout can tie up another ID.
	firstScoutDelay  = 500 * time.Millisecond
	scoutDelayFactor = 3
)

// scouts decides when a call that waits for a stalled partition may try it, in a transaction of its own.
type scouts struct {
	running chan struct{}   // holds a value for each scout that has not released its session
	many    int             // see limits.manyScouts
	stopped <-chan struct{} // closed when the pool has stopped
}

func newScouts(l limits, stopped <-chan struct{}) *scouts {
	return &scouts{running: make(chan struct{}, l.maxScouts), many: l.manyScouts, stopped: stopped}
}

// await waits until the caller is the next scout of s. The scout calls end when it has released its session.
// isScout is false if s is over first, ctx is done or the pool stops.
func (sc *scouts) await(ctx context.Context, s *stall) (end func(), isScout bool) {
	take := func(places chan<- struct{}) bool {
		select {
		case places <- struct{}{}:
			return true
		case <-s.over:
		case <-ctx.Done():
		case <-sc.stopped:
		}
		return false
	}
	hasTurn := take(s.turn)
	if !hasTurn {
		return nil, false
	}
	mayRun := take(sc.running)
	if !mayRun {
		<-s.turn
		return nil, false
	}
	if s.firstScoutAt.IsZero() {
		s.firstScoutAt = time.Now()
	}
	delay := firstScoutDelay + scoutDelayFactor*time.Since(s.firstScoutAt)
	ended := make(chan struct{})
	go func() {
		sc.awaitNext(delay, ended)
		<-s.turn
	}()
	return func() {
		sc.leave()
		close(ended)
	}, true
}

// tryJoin counts a lone call that has stalled as a scout. It returns false if maxScouts are running.
func (sc *scouts) tryJoin() bool {
	select {
	case sc.running <- struct{}{}:
		return true
	default:
		return false
	}
}

func (sc *scouts) leave() { <-sc.running }

// awaitNext returns when a scout has ended, or when another may run beside it.
func (sc *scouts) awaitNext(delay time.Duration, ended <-chan struct{}) {
	for {
		select {
		case <-ended:
			return
		case <-time.After(delay):
		}
		if len(sc.running) < sc.many {
			return
		}
	}
}
