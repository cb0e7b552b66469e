package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/transport"
)

// watchMarkersLocked makes the next transaction's first work wait for the last one's markers. It is
// called by Begin rather than Commit so that a session that commits only once sends nothing after
// EndTxn. s.mu is held.
func (s *Session) watchMarkersLocked() {
	if !s.cfg.ofLoop && s.pollsForMarkersLocked() { // a loop has used its other ID meanwhile
		s.markers.WatchIfRecent()
	}
	s.markers.DropUnlessWatched()
}

// pollsForMarkersLocked is false before TV2, where AddPartitionsToTxn fails immediately while markers
// are pending. Retrying it is cheaper than a DescribeTransactions request for this session alone.
func (s *Session) pollsForMarkersLocked() bool {
	return s.txnVersion >= 2 || s.markers.SharesDescribe()
}

// awaitMarkers waits until the markers of the last transaction are written.
func (s *Session) awaitMarkers(ctx context.Context) error {
	return s.lastMarkers().Confirm(ctx, s.closing)
}

func (s *Session) lastMarkers() *transport.Markers {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.markers
}
