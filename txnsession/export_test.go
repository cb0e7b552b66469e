package txnsession

import "context"

// QueryCoordinator sends a request on the session's coordinator connection.
func QueryCoordinator(ctx context.Context, s *Session) error {
	_, err := s.describe(ctx)
	return err
}

// Locks returns how often the session's mutex was locked. It counts itself.
func Locks(s *Session) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.locks
}
