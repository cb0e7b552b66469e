package state

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ktxn/ktxn/internal/loop/changelog"
)

// firstGoal is the number of the first goal that a loader sets.
const firstGoal = 1

// shared is what a view's loader shares with its readers.
type shared struct {
	contents atomic.Pointer[contents] // what readers see; nil until the first load is done
	wake     chan struct{}            // has a value while Sync's request for a new goal is pending

	mu          sync.Mutex // guards what follows
	isRunning   bool
	stopErr     error              // wraps ErrStopped once Run has returned; nil before, and during another Run
	loading     *contents          // what the loader reads into, so that the status can show the first load's progress
	goalsSet    uint64             // the number of the last goal that was set
	goalReached uint64             // the number of the last goal that was reached
	syncedAt    time.Time          // when that goal was set
	progress    changelog.Progress // has no obstacle between goals
	changed     chan struct{}      // is closed when a goal is reached or Run returns; nil while nobody waits
}

// notifyLocked wakes the callers of await.
func (s *shared) notifyLocked() {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// start marks the view as running. It returns false if another Run is in progress.
func (s *shared) start() (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isRunning {
		return false
	}
	s.isRunning = true
	s.stopErr = nil
	s.progress.SetObstacle(nil)
	return true
}

// stop marks the view as stopped, and fails the calls that wait for a goal. cause is the error of Run, or nil.
func (s *shared) stop(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isRunning = false
	s.loading = nil
	s.stopErr = ErrStopped
	if cause != nil {
		s.stopErr = fmt.Errorf("%w: %w", ErrStopped, cause)
	}
	s.notifyLocked()
}

// requestGoal wakes the loader, and returns the number of a goal that it will set after this call.
func (s *shared) requestGoal() (number uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case s.wake <- struct{}{}:
	default:
	}
	return s.goalsSet + 1
}

// nextGoal returns the number of a new goal. That goal serves all requests so far, so it clears a pending one.
func (s *shared) nextGoal() (number uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.wake:
	default:
	}
	s.goalsSet++
	return s.goalsSet
}

func (s *shared) setLoading(c *contents) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loading = c
}

// publish gives the readers contents that have reached a goal.
func (s *shared) publish(c *contents, g *goal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.contents.Store(c)
	s.goalReached = g.number
	s.syncedAt = g.setAt
	s.progress.SetObstacle(nil)
	s.notifyLocked()
}

// advance records that the loader has set out for a goal, or has come closer to it.
func (s *shared) advance() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.progress.Advance()
}

// setObstacle records why the loader has not reached its goal, and returns how long it has made no progress.
func (s *shared) setObstacle(err error) (stalledFor time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.progress.SetObstacle(err)
	return s.progress.SinceAdvance()
}

var errNotStarted = errors.New("Run has not been called")

// await waits until the goal with a number, or a later one, has been reached.
func (s *shared) await(ctx context.Context, number uint64) error {
	for {
		s.mu.Lock()
		isReached := s.goalReached >= number
		stopErr := s.stopErr
		reason := s.progress.Obstacle()
		if !s.isRunning {
			reason = errNotStarted
		}
		if s.changed == nil {
			s.changed = make(chan struct{})
		}
		changed := s.changed
		s.mu.Unlock()
		switch {
		case isReached:
			return nil
		case stopErr != nil:
			return stopErr
		case ctx.Err() != nil && reason != nil:
			return fmt.Errorf("%w: %w", context.Cause(ctx), reason)
		case ctx.Err() != nil:
			return context.Cause(ctx)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (s *shared) status() ViewStatus {
	s.mu.Lock()
	st := ViewStatus{SyncedAt: s.syncedAt, Err: s.stopErr}
	if st.Err == nil {
		st.Err = s.progress.StalledBy()
	}
	c := s.contents.Load()
	st.Loaded = c != nil
	if !st.Loaded {
		c = s.loading
	}
	s.mu.Unlock()

	if c != nil {
		st.Keys, st.Bytes = c.size()
	}
	return st
}
