package inbox

import (
	"context"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

const (
	// pauseAfter is how long the handler may keep the database busy before it pauses.
	pauseAfter = 400 * time.Millisecond
	// pauseFor is the length of that pause. A writer that waits for SQLite's lock tries it every 100 ms.
	pauseFor = 125 * time.Millisecond
)

// turns runs a handler's transactions on SQLite one at a time, with pauses for other writers (rule 10 in call.go).
// Its zero value is ready for use.
type turns struct {
	init  sync.Once
	taken chan struct{} // its one slot guards the fields below
	busy  time.Duration // time in transactions minus time between them, since the last pause
	ended time.Time     // when the last turn ended
}

// take waits for a turn. The turn ends with ctx at the latest, as its transaction does, so a function that
// hangs does not block other calls.
func (t *turns) take(ctx context.Context) (end func(), _ error) {
	t.init.Do(func() { t.taken = make(chan struct{}, 1) })
	select {
	case t.taken <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if t.busy >= pauseAfter {
		hasPaused := wait.Sleep(ctx, time.Until(t.ended.Add(pauseFor)))
		if !hasPaused {
			<-t.taken
			return nil, context.Cause(ctx)
		}
	}
	began := time.Now()
	if idle := began.Sub(t.ended); idle < pauseFor {
		t.busy = max(t.busy-idle, 0)
	} else {
		t.busy = 0
	}
	release := func() {
		t.ended = time.Now()
		t.busy += t.ended.Sub(began)
		<-t.taken
	}
	stop := context.AfterFunc(ctx, release)
	return func() {
		if stop() {
			release()
		}
	}, nil
}
