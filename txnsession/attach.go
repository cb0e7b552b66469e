package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/door"
)

// attachments holds the per-session state of other packages in this module.
type attachments struct {
	writer   door.Slot // shared by the session's producers
	producer closer    // the one that producer.For returns; guarded by Session.mu
}

// closer is a resource that is closed along with its session.
type closer interface {
	Close(ctx context.Context) error
}

// closeProducer closes the producer that producer.For created, if there is one.
func (s *Session) closeProducer(ctx context.Context) error {
	s.mu.Lock()
	p := s.attached.producer
	s.mu.Unlock()
	if p == nil {
		return nil
	}
	return p.Close(ctx)
}
