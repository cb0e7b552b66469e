package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// ViewStatus is the state of a view, for probes and dashboards.
type ViewStatus struct {
	// Loaded is true once the first load is done, and Get no longer waits.
	Loaded bool `json:"loaded"`
	// Keys is the number of keys that have a value, and Bytes is the total size of those keys and values. During the
	// first load, they show its progress.
	Keys  int   `json:"keys"`
	Bytes int64 `json:"bytes"`
	// SyncedAt says how stale the view may be: it has every record that was committed before that time. A healthy
	// view confirms that every 10 s, and is usually only milliseconds behind. It is zero until Loaded.
	SyncedAt time.Time `json:"synced_at,omitzero"`
	// Err is why the view is falling behind, or nil. A problem shows once it has lasted 5 to 15 s. If it is an open
	// transaction, Err wraps an [*OpenTransactionError]. After Run has returned, it wraps [ErrStopped].
	Err error `json:"err"`
}

// MarshalJSON encodes Err as its text, or as null.
func (s ViewStatus) MarshalJSON() ([]byte, error) {
	type fields ViewStatus // without this method
	var text *string
	if s.Err != nil {
		text = new(s.Err.Error())
	}
	return json.Marshal(struct {
		fields
		Err *string `json:"err"`
	}{fields(s), text})
}

// firstGoal is the number of the first goal that a loader sets.
const firstGoal = 1

// shared is what a view's loader shares with its readers.
type shared struct {
	contents atomic.Pointer[contents] // nil until the first load
	wake     chan struct{}            // holds a request for a new goal

	mu          sync.Mutex // guards what follows
	isRunning   bool
	stopErr     error     // nil until Run has returned
	loading     *contents // which may not be complete
	goalsSet    uint64
	goalReached uint64
	syncedAt    time.Time
	trouble     error // nil between goals
	progressAt  time.Time
	changed     chan struct{} // closed when a goal is reached or Run returns; nil while nobody waits
}

func (s *shared) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

func (s *shared) notifyLocked() {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// start returns false if another Run is in progress.
func (s *shared) start() (ok bool) {
	s.update(func() {
		if ok = !s.isRunning; ok {
			s.isRunning, s.stopErr, s.trouble = true, nil, nil
		}
	})
	return ok
}

func (s *shared) stop(cause error) {
	s.update(func() {
		if s.isRunning, s.stopErr, s.loading = false, ErrStopped, nil; cause != nil {
			s.stopErr = fmt.Errorf("%w: %w", ErrStopped, cause)
		}
		s.notifyLocked()
	})
}

// requestGoal returns the number of a goal that is set after the call.
func (s *shared) requestGoal() (number uint64) {
	s.update(func() {
		number = s.goalsSet + 1
		select {
		case s.wake <- struct{}{}:
		default:
		}
	})
	return number
}

// nextGoal returns the number of a new goal, which serves all requests so far.
func (s *shared) nextGoal() (number uint64) {
	s.update(func() {
		s.goalsSet++
		number = s.goalsSet
		select {
		case <-s.wake:
		default:
		}
	})
	return number
}

func (s *shared) setLoading(c *contents) { s.update(func() { s.loading = c }) }

// publish gives the readers contents that have reached a goal.
func (s *shared) publish(c *contents, g *goal) {
	s.update(func() {
		s.contents.Store(c)
		s.goalReached, s.syncedAt, s.trouble = g.number, g.setAt, nil
		s.notifyLocked()
	})
}

var errNoResponse = errors.New("waiting for the brokers")

// progress notes that the loader has set out for a goal, or has come closer to it.
func (s *shared) progress() { s.update(func() { s.trouble, s.progressAt = errNoResponse, time.Now() }) }

// setTrouble takes why the loader has not reached its goal, and returns how long it has made no progress.
func (s *shared) setTrouble(err error) (stalled time.Duration) {
	s.update(func() { s.trouble, stalled = err, time.Since(s.progressAt) })
	return stalled
}

var errNotStarted = errors.New("Run has not been called")

// await waits until the goal with a number, or a later one, has been reached.
func (s *shared) await(ctx context.Context, number uint64) error {
	for {
		s.mu.Lock()
		isReached, stopErr, reason := s.goalReached >= number, s.stopErr, s.trouble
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

// reportAfter keeps a leader election or an ordinary transaction out of the status and the log.
const reportAfter = 5 * time.Second

func (s *shared) status() (st ViewStatus) {
	var c *contents
	s.update(func() {
		st.SyncedAt, st.Err = s.syncedAt, s.stopErr
		if st.Err == nil && time.Since(s.progressAt) >= reportAfter {
			st.Err = s.trouble
		}
		if c = s.contents.Load(); c != nil {
			st.Loaded = true
		} else {
			c = s.loading
		}
	})
	if c != nil {
		st.Keys, st.Bytes = c.size()
	}
	return st
}
