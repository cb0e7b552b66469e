package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// The coordinator responds to EndTxn before it writes the markers. With TV2, a Produce that arrives in
// between makes the broker back off for 20 ms (add.partitions.to.txn.retry.backoff.ms), during which
// that connection serves nothing. Begin therefore starts polling DescribeTransactions in the
// background, and the first Produce or SendOffsets waits up to 1 s for the markers.
// internal/kafka/transport/markerpace.go times the polls. There are none:
//
//   - if the session begins no further transaction, as in a committer, unless the last one was wide and its
//     markers need a confirmation (lostmarker.go);
//   - if the previous transaction ended much longer ago than markers take, and at least 100 ms ago;
//   - before TV2, unless many sessions can share a poll;
//   - in txnloop, which alternates between two IDs, unless it writes ahead (internal/loop/looptxn).
//
// A write may guess that the markers are written, and most of its transactions then send only one poll.
// Pool.Acquire guarantees the markers, and so never guesses. Its poll also covers the pool's idle
// IDs. With long round trips, a busy pool starts polling at Release. Pool.Do promises nothing about
// markers, and waits like any session.
//
// These alternatives were rejected:
//
//   - Polling per session, rather than per coordinator, multiplies the requests.
//   - Repeating EndTxn until CONCURRENT_TRANSACTIONS stops is faster, but sends an old epoch, against
//     invariant 4 of docs/design.md.
//   - A loop could save two polls by confirming its markers later, since it uses its other ID first. But the
//     confirmation takes two round trips, so one slow broker then delays every commit.
//   - Waiting inside Commit would also delay a session's last commit, which no write follows.

// watchMarkersLocked makes the next transaction's first work wait for the last one's markers. It is
// called by Begin rather than Commit so that a session that commits only once sends nothing after
// EndTxn. s.mu is held.
func (s *Session) watchMarkersLocked() {
	if !s.cfg.ofLoop && s.pollsForMarkersLocked() { // a loop has used its other ID meanwhile
		s.markers.WatchIfRecent()
	}
	s.markers.DropUnlessWatched()
}

// pollsForMarkersLocked reports whether polling for the last transaction's markers is worth a request. Before
// TV2, AddPartitionsToTxn fails immediately while markers are pending, and retrying it is cheaper than a
// DescribeTransactions request for this session alone. s.mu is held.
func (s *Session) pollsForMarkersLocked() bool {
	return s.txnVersion >= 2 || s.markers.SharesDescribe()
}

// awaitMarkers waits until the markers of the last transaction are written.
func (s *Session) awaitMarkers(ctx context.Context) error {
	return s.lastMarkers().Confirm(ctx, s.closing)
}

// lastMarkers returns the markers of the last transaction, or nil if there is nothing to wait for.
func (s *Session) lastMarkers() *transport.Markers {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.markers
}
