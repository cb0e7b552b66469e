package txnsession

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/txn/owner"
)

// Since Kafka 3.6 for records, and 3.7 for offsets, a broker asks the coordinator before it lets a write open a
// transaction in its partition. An older broker only compares the write's epoch with the last one in the partition:
//
//  1. A Produce of transaction A is delayed in the network, and the session gives up on it.
//  2. EndTxn aborts A. Its markers have A's epoch.
//  3. Begin bumps the epoch, which only the coordinator knows so far.
//  4. The delayed Produce arrives, and is accepted.
//  5. Transaction B writes to that partition and commits. A's records become visible.
//
// So on such brokers, InitProducerId replaces the EndTxn of step 2. It aborts the transaction with markers of a newer
// epoch, and the partition rejects step 4. Other aborts keep EndTxn, which does not wait for the markers.

// needsFencingAbort reports whether InitProducerId must abort t, because EndTxn would leave its partitions open to a
// delayed write.
func (s *Session) needsFencingAbort(ctx context.Context, t *transaction) bool {
	s.mu.Lock()
	mayWriteLate := !t.tv2() && t.registered && t.workInDoubt
	mayHaveEnded := t.isPrepared() || t.ending != notEnding // a renewal would erase the evidence of how
	isRepeat := t.sentFencingAbort
	s.mu.Unlock()
	if !mayWriteLate || mayHaveEnded {
		return false
	}
	if isRepeat {
		return true
	}
	versions, err := s.tc.CoordinatorVersions(ctx, s.id) // if this fails, so does EndTxn
	if err != nil || !versions.AcceptsDelayedWrites() {
		return false
	}
	who, now, err := s.whoOwns(ctx, t.ident)
	if transport.CannotDescribe(err) { // the session could not learn the new epoch: see abortBeforeRenewal
		s.tc.Logger().Log(kgo.LogLevelWarn, "aborting a transaction with a request that got no response; before Kafka 3.0, it can still "+
			"arrive, and then holds up consumers or is committed with a later transaction: upgrade the brokers", "transactional_id", s.id)
		return false
	}
	// A timeout or a takeover has such markers too. EndTxn's rejection makes the session yield, and check for lost markers.
	isAlreadyAborted := who == owner.Us && now != t.ident
	return !isAlreadyAborted
}

// sendFencingAbort aborts t by renewing the session's identity. It returns the new identity, unless the request fails.
func (s *Session) sendFencingAbort(ctx context.Context, t *transaction) (next identity, res transport.Result) {
	res = s.sendInit(ctx, t.ident, false)
	s.mu.Lock()
	t.sentFencingAbort = t.sentFencingAbort || res.Sent
	s.mu.Unlock()
	next, _ = readInit(res.Resp)
	return next, res
}

// tryFencingAbort is tryEnd for a transaction that needs a fencing abort. It returns nil after a rejection, since EndTxn
// then finds out what has become of t.
func (s *Session) tryFencingAbort(ctx context.Context, t *transaction) *reply {
	next, res := s.sendFencingAbort(ctx, t)
	switch {
	case res.Err == nil:
		s.endWritten(t, false)
		return &reply{result: resultDone, node: res.Node, resp: &kmsg.EndTxnResponse{ProducerID: next.ID, ProducerEpoch: next.Epoch}}
	case res.Class.Retries(), res.Class == transport.ClassUnknown:
		return &reply{result: resultInconclusive, err: res.Err}
	}
	return nil
}
