package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"
	"weak"

	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// beginCheckLimit bounds the check in Begin, so that an unreachable leader does not delay
// transactions that never write to it. The first write checks again.
const beginCheckLimit = 3 * time.Second

// openLedger attaches the session to the ledger of its ID before InitProducerId. That request
// erases the last outcome, and would abort an interrupted repair. The caller holds the slot.
func (s *Session) openLedger(ctx context.Context, version int16, keep bool) error {
	if s.tc.NeverRepairs() {
		return nil
	}
	s.mu.Lock()
	l, takesOver := s.ledger, s.ident == noIdentity
	s.mu.Unlock()
	if l == nil {
		l = watcherOf(s.nc).ledgerOf(s.id)
	}
	if err := l.take(ctx); err != nil {
		return err
	}
	defer l.release()
	if err := l.finishEmpty(ctx); err != nil {
		return err
	}
	if takesOver && !keep && s.tc.Repairs(ctx, s.id) {
		if st, found := l.describePatiently(ctx, &l.silence); found {
			l.inherit(st, version >= 2)
		} else if ctx.Err() != nil {
			return fmt.Errorf("looking up the last transaction of the ID: %w", context.Cause(ctx))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.ledger == nil || takesOver {
		s.ledger, l.session, l.orphan = l, weak.Make(s), l.orphan || s.cfg.ofLoop
		l.exclusive = l.exclusive || l.orphan
	}
	l.watchLocked()
	return nil
}

// observe passes a description of the ID to the session's ledger, if it has one.
func (s *Session) observe(st txnState) {
	s.mu.Lock()
	l := s.ledger
	s.mu.Unlock()
	l.observe(st)
}

// observeBeforeInitRetry looks up how the predecessor's open transaction has ended. The first
// InitProducerId aborts it unless its commit arrives earlier, and the retry erases which it was.
func (s *Session) observeBeforeInitRetry(ctx context.Context, _ transport.Result) bool {
	s.mu.Lock()
	l := s.ledger
	s.mu.Unlock()
	if l == nil {
		return true
	}
	l.mu.Lock()
	open := l.previous != nil && l.previous.verdict == Unknown && len(l.previous.listed) > 0
	l.mu.Unlock()
	if open {
		if st, found := l.describePatiently(ctx, new(silence)); found {
			l.observe(st)
		}
	}
	return true
}

// repairBeforeBegin repairs the markers that are known or suspected to be lost. It sends nothing
// if there are none. The caller holds the slot, and the session is ready.
func (s *Session) repairBeforeBegin(ctx context.Context, l *ledger) error {
	if l == nil {
		return nil
	}
	l.visitOutputs()
	suspect := l.hasSuspects()
	if !suspect && !l.repairing.Load() {
		return nil
	}
	if err := l.take(ctx); err != nil {
		return err
	}
	defer l.release()
	if err := l.finishEmpty(ctx); err != nil {
		return err
	}
	l.untouchAll(s)
	// If a check that runs out of time repaired nothing, every transaction would fail with ErrLostMarker.
	if _, isComplete, err := l.check(ctx, beginCheckLimit, nil, everywhere); err == nil {
		l.repairByEmpty(ctx, s)
		l.deferRest(isComplete)
	}
	if err := l.finishEmpty(ctx); err != nil {
		return err
	}
	return context.Cause(ctx)
}

// untouchAll clears what the abandoned transaction of an earlier session has touched. s has none open.
func (l *ledger) untouchAll(s *Session) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.markers {
		if e.touched && l.session.Value() == s {
			l.setTouchedLocked(key, false)
		}
	}
}

// deferRest leaves to the watcher what Begin could not check or repair, since it would delay every transaction.
func (l *ledger) deferRest(wasChecked bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.markers {
		if e.loss < lossPossible && !wasChecked || e.loss >= lossPossible && !e.canRepeat() {
			e.deferredAt = l.w.tc.Disruptions() + 1
			l.markers[key] = e
		}
	}
}

// isSuspect reports whether the marker must be checked, given the client's count of disruptions.
func (e expected) isSuspect(disruptions uint64) bool {
	return e.loss != lossUnchecked || e.disruptions != disruptions || e.inherited && !e.rewritten
}

func (l *ledger) hasSuspects() bool {
	disruptions := l.w.tc.Disruptions()
	l.mu.Lock()
	defer l.mu.Unlock()
	if disruptions == l.calmAt && !l.hasLosses {
		return false // without a scan, which would cost a small transaction too much
	}
	for _, e := range l.markers {
		if e.isSuspect(disruptions) && e.deferredAt != disruptions+1 {
			return true
		}
	}
	l.calmAt, l.hasLosses = disruptions, false
	return false
}

// admit returns once t may write to a partition or group without deciding an earlier transaction.
// It sends nothing unless there is reason for suspicion, such as an attempt to write that has failed
// with a disruption (retry). offsets are those for a group.
func (t *transaction) admit(ctx context.Context, key partition, offsets offsetSet, retry bool) error {
	l := t.ledger
	if l == nil || l.tryAdmit(t, key, offsets, retry) {
		return nil
	}
	ctx, done := joinContext(ctx, t.ctx)
	defer done()
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, 500*time.Millisecond) {
		if err := l.take(ctx); err != nil {
			return err
		}
		var err error
		if l.expects(key) { // the check for another partition may have covered it
			_, _, err = l.check(ctx, checkLimit, t, key)
		}
		admitted := false
		if err == nil && ctx.Err() == nil {
			admitted, err = l.admitChecked(t, key, offsets)
		}
		l.release()
		if admitted || err != nil && ctx.Err() == nil {
			return err
		}
		if !wait.Sleep(ctx, pause) {
			return fmt.Errorf("waiting for the last transaction's marker in %s: %w", key.place(), context.Cause(ctx))
		}
	}
}

func (l *ledger) expects(key partition) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for range l.decidedWithLocked(key) {
		return true
	}
	return false
}

// tryAdmit admits a write if that needs no check.
func (l *ledger) tryAdmit(t *transaction, key partition, offsets offsetSet, retry bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, again := t.touches[key]; !again || retry {
		l.visitLocked(key, offsets)
		for key, e := range l.decidedWithLocked(key) {
			if retry || l.checking || e.isSuspect(l.w.tc.Disruptions()) || !key.isGroup() && l.cacheShowsOutage(key, e) {
				return false
			}
		}
	}
	l.touchLocked(t, key, offsets)
	return true
}

func (l *ledger) cacheShowsOutage(key partition, e expected) bool {
	p, cached := partitionOf(l.w.tc.CachedTopic(key.topic), key.part)
	isNewer := cached && e.leaderEpoch >= 0 && p.LeaderEpoch >= e.leaderEpoch // an older cache knows nothing
	return isNewer && (p.Leader < 0 || mayHaveLostLeader(e.leaderEpoch, p.LeaderEpoch))
}

func (l *ledger) touchLocked(t *transaction, key partition, offsets offsetSet) {
	if t.touchesEnded {
		return
	}
	l.setTouchedLocked(key, true)
	now, again := t.touches[key]
	if !again {
		now = touch{leaderEpoch: -1, disruptions: l.w.tc.Disruptions(), records: noRecords}
		if !key.isGroup() {
			p, _ := partitionOf(l.w.tc.CachedTopic(key.topic), key.part)
			now.leaderEpoch = p.LeaderEpoch
		}
	}
	now.offsets = now.offsets.with(offsets)
	touchMaps.set(&t.touches, key, now)
}

// admitChecked decides on a write after a check. If it neither admits nor fails it, the caller waits.
func (l *ledger) admitChecked(t *transaction, written partition, offsets offsetSet) (bool, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, e := range l.decidedWithLocked(written) {
		sent := t.touches[key].offsets
		if key == written {
			sent = sent.with(offsets)
		}
		switch {
		case e.loss < lossPossible:
			return false, nil
		case e.verdict == Unknown:
			return false, fmt.Errorf("%w in %s, and its outcome is unknown: run \"ktxn hanging\" for the command that commits or aborts the open transaction of producer ID %d there", ErrLostMarker, key.place(), e.ident.id)
		case e.found.isApplied, key.isGroup() && e.verdict == Aborted && !e.inherited && len(e.offsets.without(sent)) == 0:
			// Either outcome of t leaves the right offsets: the group has the earlier ones, or t replaces them all.
		case e.verdict == Committed && (e.touched || l.dependsOnCommitLocked(t)):
			// t may include such a partition already, and its abort would then discard committed records.
			t.heals = true
		case e.loss == lossPossible && !l.exclusive && !l.isLikelyLost(key, e):
			// More likely another producer has a long transaction. Only a loop or relay retries at no cost to its user.
		case e.ident.id != t.ident.id:
			// The epochs were exhausted, and no marker of the new producer ID affects the old one.
		default:
			e.wanted, e.deferredAt = true, 0
			l.markers[key], l.hasLosses = e, true
			return false, fmt.Errorf("%w in %s, or may be: abort, and the next Begin writes it", ErrLostMarker, key.place())
		}
	}
	l.touchLocked(t, written, offsets)
	return true, nil
}

// isLikelyLost reports whether there is more evidence for a possible loss than another open transaction.
func (l *ledger) isLikelyLost(key partition, e expected) bool {
	switch {
	case e.inherited && !e.rewritten:
		return e.verdict == Aborted // the coordinator has listed the partition
	case key.isGroup() && e.verdict == Committed && !e.inherited:
		return true // the group lacks the committed offsets
	}
	// A reassignment and a failover bump the leader epoch twice as well, but break no connection.
	return l.w.tc.OutageSince(e.disruptions)
}

// dependsOnCommitLocked reports whether t may include a partition or group whose commit marker is lost.
func (l *ledger) dependsOnCommitLocked(t *transaction) bool {
	for _, e := range l.markers {
		if e.touched && e.verdict == Committed && e.loss >= lossPossible && !t.tv2() {
			return true
		}
	}
	return t.heals
}

// admitOrFail is admit for a partition, and makes the transaction abortable if it must not write.
func (t *transaction) admitOrFail(ctx context.Context, op string, key partition, retry bool) error {
	err := t.admit(ctx, key, nil, retry)
	if err == nil {
		return nil
	}
	s := t.s
	s.mu.Lock()
	defer s.unlockAndNotify()
	switch {
	case t.ctx.Err() != nil || s.state != StateInTransaction:
		return s.stateErrorLocked(op)
	case errors.Is(err, ErrLostMarker):
		return s.failLocked(op, 0, err, ownerUnclear)
	}
	return s.errorLocked(op, isNeverSent, false, err)
}
