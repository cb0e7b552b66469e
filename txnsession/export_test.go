package txnsession

import (
	"context"
	"sync"
	"sync/atomic"
)

// Update is the flag -update, which the internal and the external tests share.
var Update = update

// QueryCoordinator sends a request on the session's coordinator connection.
func QueryCoordinator(ctx context.Context, s *Session) error {
	_, err := s.describe(ctx)
	return err
}

// WatchMarkers starts the poll for the last transaction's markers, which Begin skips if that ended
// long ago.
func WatchMarkers(s *Session) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = s.awaitMarkers(ctx)
}

// countingMutex is the type of Session.mu in the build that TestCommitTakesFewLocks runs.
type countingMutex struct {
	sync.Mutex
	locks atomic.Int64
}

func (m *countingMutex) Lock() {
	m.Mutex.Lock()
	m.locks.Add(1)
}

// Locks returns how often the session's mutex was locked, or -1 if this build does not count.
func Locks(s *Session) int {
	if m, ok := any(&s.mu).(*countingMutex); ok {
		return int(m.locks.Load())
	}
	return -1
}

// ForLoop sets a session up as txnloop does, with the same calls.
func ForLoop() Opt {
	return sessionOpt{func(c *config) {
		s := &inside{cfg: *c}
		s.SetManaged()
		s.UseForLoop()
		*c = s.cfg
	}}
}
