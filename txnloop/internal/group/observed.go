package group

import (
	"context"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Group returns the group's name.
func (s *Source) Group() string { return s.cfg.Group }

// Transport returns the client for lookups.
func (s *Source) Transport() *transport.Client { return s.tc }

// Generation returns the generation of the member's last assignment, or 0 if there is no active membership.
func (s *Source) Generation() int32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ms := s.active(); ms != nil {
		return ms.owned.assignedIn.number
	}
	return 0
}

// Unfetched returns the offsets from each partition's position to its high watermark. It uses the high watermarks
// that it knows, and sends no request.
func (s *Source) Unfetched(context.Context) (map[scheduler.PartitionID]member.Span, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ms := s.active()
	if ms == nil {
		return nil, errRejoining
	}
	spans := make(map[scheduler.PartitionID]member.Span)
	for key, a := range ms.owned.partitions {
		from := a.next
		if a.rewindTo != nil {
			from = a.rewindTo.Offset
		}
		if from >= 0 {
			spans[scheduler.PartitionID{Topic: key.topic, Index: key.index}] = member.Span{From: from, To: a.high}
		}
	}
	return spans, nil
}
