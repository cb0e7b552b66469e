package markerrepair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// Attempt says whether a write has been tried before.
type Attempt uint8

// The attempts.
const (
	FirstAttempt Attempt = iota
	// Retry follows an attempt that has failed with a disruption.
	Retry
	// RetryOfOpening is a Retry of the AddPartitionsToTxn or AddOffsetsToTxn that was to open the transaction at
	// the coordinator. The caller must send no other such request meanwhile.
	RetryOfOpening
)

// Admit returns once t may write to the partitions or groups without deciding an earlier transaction. It
// sends nothing unless there is reason for suspicion, such as a retry. offsets are those for a group.
//
// It fails with [Env.ErrLostMarker] if t must not write, and stops waiting when ctx or txnCtx, the
// transaction's context, is done.
func (t *Txn) Admit(ctx, txnCtx context.Context, attempt Attempt, offsets Offsets, keys ...coordinator.Partition) error {
	l := t.ledger()
	if l == nil {
		return nil
	}
	if attempt == RetryOfOpening {
		l.withdrawIfNotOpen(ctx, t)
	}
	for _, key := range keys {
		admitted := l.tryAdmit(t, key, offsets, attempt != FirstAttempt)
		if admitted {
			continue
		}
		if err := l.checkAndAdmit(ctx, txnCtx, t, key, offsets); err != nil {
			return err
		}
	}
	return nil
}

var checkBackoff = wait.Doubling(10*time.Millisecond, 500*time.Millisecond)

var errMarkerUnconfirmed = errors.New("the brokers have not confirmed that it is written; check the transaction coordinator and the partition's leader")

// checkAndAdmit repeats the check of key until the write is admitted or has failed. It logs a long wait, because
// checkLimit ends each request before the transport would.
func (l *ledger) checkAndAdmit(ctx, txnCtx context.Context, t *Txn, key partition, offsets Offsets) error {
	ctx, done := wait.JoinContext(ctx, txnCtx)
	defer done()
	waiting := transport.NewWaitLog(l.w.tc.Logger(), "the last transaction's marker")
	for checks := 1; ; checks++ {
		if err := l.takeTurn(ctx); err != nil {
			return err
		}
		var st txnState
		var err error
		if l.expects(key) { // the check for another partition may have covered it
			st, _, err = l.check(ctx, checkLimit, t, key)
		}
		admitted := false
		if err == nil && ctx.Err() == nil {
			admitted, err = l.admitChecked(t, key, offsets, st)
		}
		l.releaseTurn()
		hasFailed := err != nil && ctx.Err() == nil
		if admitted || hasFailed {
			waiting.Over()
			return err
		}
		if !checkBackoff.Sleep(ctx, checks) {
			return fmt.Errorf("waiting for the last transaction's marker in %s: %w", key, context.Cause(ctx))
		}
		waiting.Failed(errMarkerUnconfirmed, "transactional_id", l.id, "in", key.String())
	}
}

// expects reports whether the ledger has an entry that a write to key may decide.
func (l *ledger) expects(key partition) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for range l.markers.decidedWith(key) {
		return true
	}
	return false
}

// tryAdmit admits a write if that needs no check, and reports whether it did.
func (l *ledger) tryAdmit(t *Txn, key partition, offsets Offsets, retry bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, hasTouched := t.touches[key]; !hasTouched || retry {
		l.visitLocked(key, offsets)
		for key, e := range l.markers.decidedWith(key) {
			if retry || l.checking || l.mayBeLost(key, e) {
				return false
			}
		}
	}
	l.touchLocked(t, key, offsets)
	return true
}

// mayBeLost reports whether anything that is known without a request casts doubt on a marker. The cache
// has no leader epoch for a group.
func (l *ledger) mayBeLost(key partition, e expected) bool {
	return e.isSuspect(l.w.tc.Disruptions()) || (!key.IsGroup() && l.cacheShowsOutage(key, e))
}

// cacheShowsOutage reports whether the cached metadata suggests that the partition has had no leader since e's write.
func (l *ledger) cacheShowsOutage(key partition, e expected) bool {
	p, cached := partitionOf(l.w.tc.CachedTopic(key.Topic), key.Index)
	isNewer := cached && e.leaderEpoch >= 0 && p.LeaderEpoch >= e.leaderEpoch // an older cache knows nothing
	return isNewer && (p.Leader < 0 || coordinator.MayHaveLostLeader(e.leaderEpoch, p.LeaderEpoch))
}

// admitChecked decides on t's write after a check that has found the coordinator in st. It returns true if it has
// admitted the write, and an error if t must fail. If it returns neither, the caller waits and checks again.
func (l *ledger) admitChecked(t *Txn, written partition, offsets Offsets, st txnState) (bool, error) {
	// If t has timed out in the outage, a leader with a lost marker of its epoch would still accept the write, and
	// the repair would then commit that too.
	mayCommit := st.ProducerID != t.Identity.ID || st.ProducerEpoch <= t.Identity.Epoch
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.markers.decidedWith(written) {
		sent := t.touches[key].offsets
		if key == written {
			sent = sent.with(offsets)
		}
		switch {
		case e.loss < lossPossible:
			return false, nil // the check has not reached a conclusion
		case e.verdict == Unknown:
			return false, fmt.Errorf("%w in %s, and its outcome is unknown: run \"ktxn hanging\" for the command that commits or aborts the open transaction of producer ID %d there", l.w.errLostMarker, key, e.ident.ID)
		case e.found.offsets == offsetsApplied, key.IsGroup() && e.isAbortReplacedBy(sent):
			// Either outcome of t leaves the right offsets: the group has the earlier ones, or t replaces them all.
		case e.verdict == Committed && mayCommit && l.mayIncludeLostCommitLocked(t, e):
			// t may include such a partition already, and its abort would then discard committed records.
			t.decidesLostCommit = true
		case e.loss == lossPossible && !l.exclusive && !l.isLikelyLost(key, e):
			// More likely another producer has a long transaction. Only a loop or relay retries at no cost to its user.
		case e.ident.ID != t.Identity.ID:
			// The epochs were exhausted, and no marker of the new producer ID affects the old one.
		default:
			e.wanted = true
			e.deferredAt = 0
			l.markers.byKey[key] = e
			l.markers.mayHaveSuspects = true
			t.rejected = true
			return false, fmt.Errorf("%w in %s, or may be: abort, and the next Begin writes it", l.w.errLostMarker, key)
		}
	}
	l.touchLocked(t, written, offsets)
	return true, nil
}

// isLikelyLost reports whether there is more evidence for a possible loss than another open transaction.
func (l *ledger) isLikelyLost(key partition, e expected) bool {
	switch {
	case e.inherited && !e.rewritten:
		return true // the coordinator has listed the partition
	case key.IsGroup() && e.verdict == Committed && !e.inherited:
		return true // the group lacks the committed offsets
	}
	// A reassignment and a failover bump the leader epoch twice as well, but break no connection.
	return l.w.tc.OutageSince(e.disruptions)
}

// isAbortReplacedBy reports whether e is an abort of this netclient's, all of whose offsets are sent again.
func (e expected) isAbortReplacedBy(sent Offsets) bool {
	isOwnAbort := e.verdict == Aborted && !e.inherited
	return isOwnAbort && len(e.offsets.without(sent)) == 0
}

// mayIncludeLostCommitLocked reports whether t may include a partition or group whose commit marker is lost.
// Failing t would then write an abort marker there, and discard committed records or offsets. lost is the entry that
// t's write has to pass.
//
// Before TV2, t adds a partition at the coordinator before it writes there, so every lost commit that t has touched
// counts. Under TV2, another entry than lost counts only once admitChecked has set t.decidesLostCommit for it. See
// "The next transaction already includes the partition" in docs/internals/marker-repair.md.
func (l *ledger) mayIncludeLostCommitLocked(t *Txn, lost expected) bool {
	switch {
	case lost.touched, t.decidesLostCommit:
		return true
	case t.TV2:
		return false
	}
	for _, e := range l.markers.byKey {
		isLostCommit := e.verdict == Committed && e.loss >= lossPossible
		if isLostCommit && e.touched {
			return true
		}
	}
	return false
}

// withdrawIfNotOpen undoes the admission of all partitions and groups if the coordinator has no
// open transaction. A check would otherwise assume that t includes them, and that only t's commit
// can supply a lost marker. Nothing is added to t meanwhile: see [RetryOfOpening].
func (l *ledger) withdrawIfNotOpen(ctx context.Context, t *Txn) {
	if !l.expectsAny() || !l.w.tc.Repairs(ctx, l.id) {
		return
	}
	if st, found := l.describePatiently(ctx, new(silence)); !found || st.IsOngoing() {
		return
	}
	if err := l.takeTurn(ctx); err != nil { // a running check has its own copy of the entries
		return
	}
	defer l.releaseTurn()
	l.mu.Lock()
	defer l.mu.Unlock()
	for key := range t.touches {
		for range l.markers.decidedWith(key) {
			l.markers.setTouched(key, false)
			delete(t.touches, key)
		}
	}
	t.decidesLostCommit = false
}

func (l *ledger) expectsAny() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.markers.byKey) > 0
}
