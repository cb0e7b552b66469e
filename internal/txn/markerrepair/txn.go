package markerrepair

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// Txn tracks where one transaction writes. Set its exported fields before the first call. The zero Txn
// tracks nothing and admits every write.
type Txn struct {
	Handle   *Handle // the handle of the transaction's session
	Identity coordinator.Identity
	TV2      bool

	// The ledger's mu guards the fields below.

	// hasEnded is set by End. Later writes are not tracked.
	hasEnded bool
	// rejected is set if Admit has failed the transaction, so that the next Begin can write a marker.
	rejected bool
	// decidesLostCommit is set if the transaction's marker also decides an earlier, committed transaction whose own
	// marker may be lost.
	decidesLostCommit bool
	// touches holds the partitions and groups that the transaction has been admitted to.
	touches map[partition]touch
}

// openTxn is the transaction that the ledger's owner believes open. Unlike a Txn, it does not keep the
// session from being collected.
type openTxn struct {
	ident   identity
	tv2     bool
	touches map[partition]touch // the same map as Txn.touches, or nil if no transaction is open
}

// isDescribedBy reports whether the coordinator's state is certainly that of the transaction, ongoing or ended.
func (o openTxn) isDescribedBy(st txnState) bool {
	isOngoing := st.IsOngoing() && st.Identity() == o.ident
	// Before TV2, an end at this epoch may be an earlier transaction's, and an abort at the next another owner's.
	hasEnded := o.tv2 && verdictOf(st) != Unknown && o.ident.LeadsTo(st.Identity())
	return isOngoing || hasEnded
}

// mayHaveEndedUnseen reports whether a committer may have ended the transaction without changing the epoch.
func (o openTxn) mayHaveEndedUnseen(st txnState) bool {
	return o.touches != nil && !o.tv2 && verdictOf(st) != Unknown
}

// ledger returns the ledger of the transaction's ID, or nil if the transaction is not tracked.
func (t *Txn) ledger() *ledger {
	if t.Handle == nil {
		return nil
	}
	return t.Handle.ledger.Load()
}

// Announce reports a topic that the transaction is about to write to, so that the next check looks for the
// predecessor's markers there too.
func (t *Txn) Announce(topic string) {
	l := t.ledger()
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.visitLocked(partition{Topic: topic}, nil)
}

// Dropped reports the topic of a record that has not reached Admit, because the transaction had failed.
// See visitDropped.
func (t *Txn) Dropped(topic string) {
	l := t.ledger()
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.takeover.previous
	if !t.rejected || p == nil {
		return
	}
	if len(p.dropped) < maxVisited && !slices.Contains(p.dropped, topic) {
		p.dropped = append(p.dropped, topic)
		if l.isLoopID {
			l.w.outputs.add(topic)
		}
	}
}

// Accepted records that the leader or group coordinator has accepted a write. The earlier marker
// no longer matters: it was written, or can no longer be.
func (t *Txn) Accepted(key coordinator.Partition) {
	l := t.ledger()
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	// After a takeover the entry is the successor's, and may be for t itself, whose lost marker has let this write in.
	if len(l.markers.byKey) > 0 && l.owner.is(t.Handle) {
		delete(l.markers.byKey, key)
		l.markers.completeUpTo = l.markers.serial // the coordinator begins t only when all earlier transactions are complete
	}
	if touch, has := t.touches[key]; has && !touch.record.isKnown() {
		touch.record.batches++
		t.touches[key] = touch
	}
}

// WroteAt records the offset of a record that a leader has accepted. The lowest offset in each partition is kept.
func (t *Txn) WroteAt(key coordinator.Partition, offset int64) {
	l := t.ledger()
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if touch, has := t.touches[key]; has && !touch.record.precedes(offset) {
		touch.record.offset = offset
		t.touches[key] = touch
	}
}

// Ending is how a transaction has ended for its session.
type Ending struct {
	Verdict Verdict
	// StartMillis is the transaction's start time according to the coordinator, or 0 if that is unknown.
	StartMillis int64
	// IsUntimed is set if the coordinator may have aborted the transaction on its own, at any time. Before TV2, the
	// session must then bump its epoch before its next transaction.
	IsUntimed bool
}

// End enters the markers of t, which has ended. nextSeqs has the session's next sequence numbers.
func (t *Txn) End(how Ending, nextSeqs map[coordinator.Partition]int32) {
	l := t.ledger()
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	replaced := !l.owner.is(t.Handle)
	txn := ended{ident: t.Identity, verdict: how.Verdict, tv2: t.TV2, start: how.StartMillis, isInDoubt: how.Verdict == Unknown, isUntimed: how.IsUntimed}
	now := time.Now()
	for key, touch := range t.touches {
		if !replaced {
			l.markers.setTouched(key, false)
		} else if e, has := l.markers.byKey[key]; !has || e.ident.Epoch > t.Identity.Epoch {
			continue // the session that has taken over has inherited t, and may have written there since
		}
		l.expectLocked(key, expected{ended: txn, touch: touch, lastSeq: nextSeqs[key] - 1, since: now})
	}
	if l.owner.open.ident == t.Identity {
		l.owner.open = openTxn{}
		l.owner.mayTimeOut = txn.isUntimed || txn.isInDoubt
	}
	touchMaps.Free(&t.touches)
	t.hasEnded = true
}

// expectLocked enters the marker of a transaction, behind any earlier one that is unconfirmed.
func (l *ledger) expectLocked(key partition, e expected) {
	if earlier, has := l.markers.byKey[key]; has {
		e = earlier.followedBy(e)
	}
	l.putLocked(key, e)
}

// touchLocked records that t is about to write to a partition or group. offsets are those for a group.
func (l *ledger) touchLocked(t *Txn, key partition, offsets Offsets) {
	if t.hasEnded {
		return
	}
	write, hasTouched := t.touches[key]
	if !hasTouched {
		write = touch{leaderEpoch: -1, disruptions: l.w.tc.Disruptions(), record: noRecord}
		if !key.IsGroup() {
			p, _ := partitionOf(l.w.tc.CachedTopic(key.Topic), key.Index)
			write.leaderEpoch = p.LeaderEpoch
		}
	}
	write.offsets = write.offsets.with(offsets)
	touchMaps.Set(&t.touches, key, write)
	if !l.owner.is(t.Handle) {
		return
	}
	l.markers.setTouched(key, true)
	l.owner.open = openTxn{ident: t.Identity, tv2: t.TV2, touches: t.touches}
	l.owner.mayTimeOut = true
	l.watchLocked() // so that a successor finds this ledger
}
