package txnsession

import (
	"context"
	"sync"

	"github.com/ktxn/ktxn/internal/link"
)

// attachments holds the per-session state of other packages in this module.
type attachments struct {
	once   sync.Once
	writer any // shared by the session's producers

	producer link.Closer // the one that producer.For returns; guarded by Session.mu
}

func init() {
	link.Attach = func(session any, make func() any) any {
		a := &session.(*Session).attached
		a.once.Do(func() { a.writer = make() })
		return a.writer
	}
	link.SwapProducer = func(session any, old, next link.Closer) (link.Closer, error) {
		s := session.(*Session)
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.closeBegun {
			return nil, ErrClosed
		}
		if s.attached.producer == old {
			s.attached.producer = next
		}
		return s.attached.producer, nil
	}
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
