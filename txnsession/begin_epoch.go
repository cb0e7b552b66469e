package txnsession

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// With TV2 (KIP-890), every EndTxn bumps the epoch, so brokers reject a delayed request of an earlier
// transaction. With transaction version 0 or 1, consecutive transactions share an epoch, which allows
// this sequence:
//
//  1. The EndTxn of transaction A is delayed in the network. Its retry commits A.
//  2. Transaction B writes half of its records.
//  3. The delayed EndTxn arrives, and commits that half.
//
// Likewise, a delayed Produce could arrive after its transaction's abort marker. Before TV2, Begin
// therefore reinitializes, which bumps the epoch, after any request that got no response, after a
// failed transaction is aborted, and after a prepared one, for which another process may send an EndTxn.
// The shared epoch needs four more safeguards: mayBeStale, resume_check.go, end_fencing.go and offsets_delayed.go.
//
// docs/reference/kafka-bugs.md lists the limits before Kafka 3.7. One more remains on later releases: a delayed
// AddPartitionsToTxn or AddOffsetsToTxn can open an empty transaction after a commit. The next Begin
// normally ends it by reinitializing. If it times out first, the owner may
// be unknowable: see internal/txn/owner/rules.go. No data is lost.

// needsNewEpoch reports whether the session must not use its epoch for another transaction.
func (s *Session) needsNewEpoch(ctx context.Context) (bool, error) {
	s.mu.Lock()
	mustInit := s.mustInit
	epoch := s.ident.Epoch
	s.mu.Unlock()
	isExhausted, err := s.isEpochExhausted(ctx, epoch)
	return mustInit || isExhausted, err
}

// expectLateCopy makes the next Begin bump the epoch if a delayed copy of an accepted batch could fail its transaction:
//
//  1. The batch with sequence number 7 is delayed in the network. Its retry is accepted, and the transaction commits.
//  2. The copy arrives. The leader begins to verify a new transaction, and notes 7 as its first sequence number.
//  3. The next transaction starts at 8, and fails with OUT_OF_ORDER_SEQUENCE_NUMBER.
func (t *transaction) expectLateCopy(produceVersion int16) {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if transport.LateCopyFailsNextTxn(produceVersion) && !t.tv2() {
		t.s.mustInit = true
	}
}

// isEpochExhausted reports whether the coordinator could not abort a transaction of this epoch, which would then stay
// open forever. An abort needs the next epoch, and on Kafka 4.0.0 the one after that.
func (s *Session) isEpochExhausted(ctx context.Context, epoch int16) (bool, error) {
	if epoch == coordinator.LastEpoch {
		return s.tc.AbortMaySkipEpoch(ctx, s.id)
	}
	return epoch > coordinator.LastEpoch, nil
}

// preTV2VersionAge is how old the cached transaction version may be in a Begin before TV2.
//
// Running the older protocol after an upgrade is safe, so the limit is short for another
// reason: after a pause, the query notices a broker outage while Begin can still repair a lost
// marker. If AddPartitionsToTxn noticed it, the partition would already be in the transaction.
const preTV2VersionAge = 2 * time.Second

// hasVersionChanged reports whether the cluster has switched to or from TV2. wasPreTV2 describes the cluster at the
// session's last initialization.
//
// Initialize always queries the transaction version, whereas Begin uses a cached one: for 30 s with
// TV2, and for 2 s before it. The older protocol remains valid after an upgrade, so only an
// administrator's unsafe downgrade could make the cache wrong.
func (s *Session) hasVersionChanged(ctx context.Context, wasPreTV2 bool) (bool, error) {
	age := transport.VersionsAge
	if wasPreTV2 {
		age = preTV2VersionAge
	}
	version, err := s.tc.RecentTransactionVersion(ctx, s.id, age)
	isPreTV2 := version < 2
	return isPreTV2 != wasPreTV2, err
}
