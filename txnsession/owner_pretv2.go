package txnsession

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Before TV2, an abort at the epoch after the session's has two possible causes: the session's
// transaction has timed out, or another owner has aborted a transaction of its own. The session goes by
// what became of its work:
//
//   - If all of it was rejected, there was no transaction to time out, so the session is fenced.
//   - If none was accepted but a response was lost, either cause is possible. The session fails without
//     IsFenced, since adopting the epoch could share it with another owner.
//   - If the transaction was registered, the session adopts the epoch, unless whoseAbort finds that the
//     abort may be another owner's. Kafka rules that out by bumping the epoch twice when a takeover
//     finds a transaction open, but Redpanda does not.

// nextAbort says whose transaction the coordinator has aborted, if it reports an abort at the
// epoch after the session's. It matters before TV2.
type nextAbort uint8

const (
	abortMayBeOurs   nextAbort = iota // nothing contradicts the session's timeout
	abortOfOurs                       // the session has seen that transaction open at its own epoch: see lateRequests
	abortOfSuccessor                  // it is not the session's timeout
	abortOfEither                     // the timeout has passed, but the abort does not look like it
)

const (
	// markerLimit bounds the marker search of whoseAbort, whose partition may have no leader.
	markerLimit = 1500 * time.Millisecond
	// maxClockLead is how far whoseAbort lets a coordinator's clock be ahead of ours.
	maxClockLead = 2 * time.Second
)

// whoseAbort examines st, an abort at the epoch after held. It fails only if ctx is done.
//
// This prevents the following sequence on a broker that aborts without bumping the epoch: a
// successor takes over, which bumps the epoch only once, and aborts a transaction of its own. The
// old session takes that for its timeout, adopts the epoch, and fences the successor.
//
// The start time usually decides that without a request. Otherwise the marker does, since
// Kafka writes a timeout's marker with the bumped epoch. Without a marker, only clocks remain.
func (s *Session) whoseAbort(ctx context.Context, held identity, st txnState) (nextAbort, error) {
	s.mu.Lock()
	if s.late.sawOpen(held, st) {
		s.mu.Unlock()
		return abortOfOurs, nil
	}
	t := s.txn
	if t == nil || t.ident != held || t.stage == stageEnded || t.resumed || t.registeredAt.IsZero() {
		s.mu.Unlock()
		return abortMayBeOurs, nil
	}
	timeout, knownStart, mayHaveEnded := s.timeoutLocked(), t.stored.StartMillis, t.endInDoubt || t.prepared
	if s.heartbeats.enabled {
		timeout = min(timeout, s.cfg.sessionTimeout)
	}
	startsLater := time.Duration(st.StartTimestamp-t.registeredAt.UnixMilli()) * time.Millisecond
	s.mu.Unlock()
	if st.StartTimestamp == knownStart || st.StartTimestamp >= t.began.UnixMilli() && startsLater <= 0 {
		return abortMayBeOurs, nil
	}

	bounded, cancel := context.WithTimeout(ctx, markerLimit)
	defer cancel()
	marker, err := s.findMarker(bounded, t)
	// The monotonic clock may stop while the machine is suspended.
	overdue := max(time.Since(t.began), time.Since(t.began.Round(0))) >= timeout
	switch {
	case err != nil && ctx.Err() != nil:
		return abortMayBeOurs, context.Cause(ctx)
	case err == nil && marker.Evidence.ProducerEpoch != held.Epoch:
		return abortMayBeOurs, nil
	case err == nil && marker.Verdict == Committed:
		return abortOfSuccessor, nil
	case err != nil && st.StartTimestamp > time.Now().UnixMilli():
		return abortMayBeOurs, nil // the coordinator's clock is ahead, so its start time proves nothing
	case !overdue && (err == nil || startsLater > 0):
		return abortOfSuccessor, nil
	case err == nil || startsLater > maxClockLead && (mayHaveEnded || !s.takeoverBumpsTwice(ctx)):
		return abortOfEither, nil // Redpanda's timeout leaves the same traces
	}
	return abortMayBeOurs, nil
}

// takeoverBumpsTwice reports whether the coordinator is Kafka's: unlike Redpanda's, its broker has
// WriteTxnMarkers. There, a successor that finds a transaction open never gets the next epoch. Going
// by the clocks instead would make each timeout fatal once the coordinator's clock is a few seconds ahead.
func (s *Session) takeoverBumpsTwice(ctx context.Context) bool {
	node, err := s.tc.Coordinator(ctx, transport.TxnCoordinator(s.id))
	if err != nil {
		return false
	}
	versions, err := s.tc.NodeVersions(ctx, node, false)
	return err == nil && versions.MaxVersion(int16(kmsg.WriteTxnMarkers)) >= 0
}
