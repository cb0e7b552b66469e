package txnsession

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
	"weak"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/transport"
)

// beginCheckLimit bounds the check in Begin, so that an unreachable leader does not delay
// transactions that never write to it. The first write checks again.
const beginCheckLimit = 3 * time.Second

func init() {
	// Otherwise a transaction that fails in its first topic would hide the others from the next Begin,
	// and fail once for each.
	link.AnnounceWrite = func(txn any, topic string) {
		if t, ok := txn.(*Txn); ok && t.t.ledger != nil {
			l := t.t.ledger
			l.mu.Lock()
			defer l.mu.Unlock()
			l.visitLocked(partition{topic, 0}, nil)
		}
	}
	link.PredecessorWrote = func(session any, topics []string) {
		s := session.(*Session)
		s.mu.Lock()
		l := s.ledger
		s.mu.Unlock()
		if l != nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.visitCachedLocked(topics)
		}
	}
}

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
		switch st, err := describe(ctx, s.tc.Lookup(), s.id); {
		case err == nil:
			l.inherit(st, version >= 2)
		case ctx.Err() != nil:
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.ledger == nil || takesOver {
		s.ledger, l.session, l.orphan = l, weak.Make(s), l.orphan || s.cfg.ofLoop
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
		if st, err := describe(ctx, s.tc.Lookup(), s.id); err == nil {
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
	bounded, cancel := context.WithTimeout(ctx, beginCheckLimit)
	defer cancel()
	// If a check that runs out of time repaired nothing, every transaction would fail with ErrLostMarker.
	if _, err := l.check(bounded, nil, everywhere); err == nil || bounded.Err() != nil && ctx.Err() == nil {
		l.repairByEmpty(ctx, s)
	}
	if err := l.finishEmpty(ctx); err != nil {
		return err
	}
	return context.Cause(ctx)
}

// visitOutputs expects a predecessor's commit markers, before a loop's ID first writes, in the topics
// that loops are known to write to. Begin can then repair them, and no transaction has to fail.
func (l *ledger) visitOutputs() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.orphan || len(l.visited) > 0 || l.previous == nil || l.previous.verdict != Committed {
		return
	}
	l.w.mu.Lock()
	outputs := slices.Collect(maps.Keys(l.w.outputs))
	l.w.mu.Unlock()
	l.visitCachedLocked(outputs)
}

func (l *ledger) visitCachedLocked(topics []string) {
	for _, name := range topics {
		if _, cached := partitionOf(l.w.tc.CachedTopic(name), 0); cached {
			l.visitLocked(partition{name, 0}, nil)
		}
	}
}

func (l *ledger) hasSuspects() bool {
	disruptions := l.w.tc.Disruptions()
	l.mu.Lock()
	defer l.mu.Unlock()
	if disruptions == l.calmAt && !l.hasLosses {
		return false // without a scan, which would cost a small transaction too much
	}
	for _, e := range l.markers {
		if e.loss != lossUnchecked || e.disruptions != disruptions || e.inherited && !e.rewritten {
			return true
		}
	}
	l.calmAt, l.hasLosses = disruptions, false
	return false
}

// admit returns once t may write to a partition or group without deciding an earlier transaction.
// It sends nothing unless there is reason for suspicion, such as an attempt to write that has failed
// with a disruption (retry). offsets are those for a group.
func (t *transaction) admit(ctx context.Context, key partition, offsets map[string][]int32, retry bool) error {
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
			_, err = l.check(ctx, t, key)
		}
		admitted := false
		if ctx.Err() == nil {
			admitted, err = l.admitChecked(t, key, offsets, err)
		}
		l.release()
		if admitted || err != nil && ctx.Err() == nil {
			return err
		}
		if err := sleep(ctx, pause); err != nil {
			return fmt.Errorf("waiting for the last transaction's marker in %s: %w", key.place(), err)
		}
	}
}

func (l *ledger) expects(key partition) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, has := l.markers[key]
	return has
}

// tryAdmit admits a write if that needs no check.
func (l *ledger) tryAdmit(t *transaction, key partition, offsets map[string][]int32, retry bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, again := t.touches[key]
	e, has := l.markers[key]
	if again && (!has || !retry) {
		l.touchLocked(t, key, offsets)
		return true
	}
	if l.visitLocked(key, offsets) {
		e, has = l.markers[key]
	}
	suspect := retry || e.inherited && !e.rewritten || e.loss != lossUnchecked || e.disruptions != l.w.tc.Disruptions()
	if has && !suspect && !key.isGroup() && e.leaderEpoch >= 0 {
		p, cached := partitionOf(l.w.tc.CachedTopic(key.topic), key.part)
		suspect = cached && p.LeaderEpoch >= e.leaderEpoch && e.mayHaveLostLeader(p) // an older cache knows nothing
	}
	if has && (suspect || l.checking) {
		return false
	}
	l.touchLocked(t, key, offsets)
	return true
}

// visitLocked expects the predecessor's markers in a topic or group when the ID first writes to it.
// The coordinator does not say where a completed transaction wrote.
func (l *ledger) visitLocked(key partition, offsets map[string][]int32) (first bool) {
	whole := partition{key.topic, min(key.part, 0)}
	i, again := slices.BinarySearchFunc(l.visited, whole, func(a, b partition) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.part, b.part))
	})
	if again {
		return false
	}
	l.visited = slices.Insert(l.visited, i, whole) // a map would add a tenth to an idle session
	l.expectInheritedLocked(key, offsets)
	if key.isGroup() {
		return true
	}
	if topic := l.w.tc.CachedTopic(key.topic); topic != nil {
		for part := range topic.Partitions {
			l.expectInheritedLocked(partition{key.topic, int32(part)}, nil)
		}
	}
	if l.orphan {
		l.w.addOutput(key.topic)
	}
	return true
}

func (l *ledger) touchLocked(t *transaction, key partition, offsets map[string][]int32) {
	if t.touchesEnded {
		return
	}
	if e, has := l.markers[key]; has {
		e.touched = true
		l.markers[key] = e
	}
	now, again := t.touches[key]
	if !again {
		now = touch{leaderEpoch: -1, disruptions: l.w.tc.Disruptions()}
		if !key.isGroup() {
			p, _ := partitionOf(l.w.tc.CachedTopic(key.topic), key.part)
			now.leaderEpoch = p.LeaderEpoch
		}
	}
	if len(offsets) > 0 {
		now.offsets = offsets // one marker decides all offsets of the group, so any will do
	}
	touchMaps.set(&t.touches, key, now)
}

// admitChecked decides on a write after a check. If it neither admits nor fails it, the caller waits.
func (l *ledger) admitChecked(t *transaction, key partition, offsets map[string][]int32, checkErr error) (bool, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch e, has := l.markers[key]; {
	case errors.Is(checkErr, kgo.ErrClientClosed):
		return false, checkErr
	case !has, checkErr != nil && e.loss < lossPossible: // a broker that rejects the check must not stop all writes
	case e.loss < lossPossible:
		return false, nil
	case e.verdict == Unknown:
		return false, fmt.Errorf("%w in %s, and its outcome is unknown: run \"ktxn hanging\" for the command that commits or aborts the open transaction of producer ID %d there", ErrLostMarker, key.place(), e.ident.id)
	case e.verdict == Committed && (e.touched || l.dependsOnCommitLocked(t)):
		// t may include such a partition already, and its abort would then discard committed records.
		t.heals = true
	case e.verdict == Committed && e.inherited && e.loss == lossPossible && !l.orphan:
		// More likely another producer has a long transaction, which must not fail every first one.
	case e.ident.id != t.ident.id:
		// The epochs were exhausted, and no marker of the new producer ID affects the old one.
	default:
		return false, fmt.Errorf("%w in %s, or may be: abort, and the next Begin writes it", ErrLostMarker, key.place())
	}
	l.touchLocked(t, key, offsets)
	return true, nil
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

// partitions returns the partitions that have an offset, by topic.
func (c *offsetsCall) partitions() map[string][]int32 {
	all := make(map[string][]int32, len(c.offsets))
	for topic, parts := range c.offsets {
		for part := range parts {
			all[topic] = append(all[topic], part)
		}
	}
	return all
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
