package txnsession

// Programs produce without promises, and rely on Commit. A record that comes while no transaction is open to it has
// no Commit to fail, so the session's next Begin or Close reports it, once.
//
// A pool's session does not: its next Begin is another request's, which can do nothing about the record.

var errDroppedRecord error = &messageError{"a record without a promise was dropped, and the log has its topic: " +
	"produce only between Begin and Commit, and before you close the producer", []error{ErrState}}

// noteDroppedRecord remembers that a producer has rejected a record without a promise.
func (s *Session) noteDroppedRecord() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hasDropped = !s.isPooled()
}

// takeDroppedLocked returns the error for a dropped record that is not reported yet, or nil. s.mu is held.
func (s *Session) takeDroppedLocked() error {
	if !s.hasDropped {
		return nil
	}
	s.hasDropped = false
	return errDroppedRecord
}
