package markerrepair

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// Txn tracks where one transaction writes. Set its exported fields before the first call. The zero Txn
// tracks nothing and admits every write.
type Txn struct {
	Handle   *Handle // of its session
	Identity coordinator.Identity
	TV2      bool

	// The ledger's mu guards the fields below.

	hasEnded bool
	rejected bool // Admit has failed it, so that the next Begin can write a marker
	heals    bool // its marker also decides a committed transaction
	touches  map[partition]touch
}

// openTxn is the transaction that the ledger's owner believes open. Unlike a Txn, it does not keep the
// session from being collected.
type openTxn struct {
	ident   identity
	tv2     bool
	touches map[partition]touch // the Txn's; nil if there is none
}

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

// ledger returns nil if the transaction is not tracked.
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
	p := l.previous
	if !t.rejected || p == nil {
		return
	}
	if len(p.dropped) < maxVisited && !slices.Contains(p.dropped, topic) {
		p.dropped = append(p.dropped, topic)
		if l.orphan {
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
	if len(l.markers) > 0 && l.owner.Value() == t.Handle {
		delete(l.markers, key)
		l.completeUpTo = l.serial // or the coordinator would not have begun t
	}
	if touch, has := t.touches[key]; has && !touch.record.isKnown() {
		touch.record.batches++
		t.touches[key] = touch
	}
}

// WroteAt records the offset of a record that a leader has accepted.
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
	replaced := l.owner.Value() != t.Handle
	txn := ended{ident: t.Identity, verdict: how.Verdict, tv2: t.TV2, start: how.StartMillis, isInDoubt: how.Verdict == Unknown, isUntimed: how.IsUntimed}
	now := time.Now()
	for key, touch := range t.touches {
		if !replaced {
			l.setTouchedLocked(key, false)
		} else if e, has := l.markers[key]; !has || e.ident.Epoch > t.Identity.Epoch {
			continue // the session that has taken over has inherited t, and may have written there since
		}
		l.expectLocked(key, expected{ended: txn, touch: touch, lastSeq: nextSeqs[key] - 1, since: now})
	}
	if l.open.ident == t.Identity {
		l.open, l.mayTimeOut = openTxn{}, txn.isUntimed || txn.isInDoubt
	}
	touchMaps.Free(&t.touches)
	t.hasEnded = true
}

// expectLocked enters the marker of a transaction, behind any earlier one that is unconfirmed.
func (l *ledger) expectLocked(key partition, e expected) {
	if earlier, has := l.markers[key]; has {
		e = earlier.followedBy(e)
	}
	l.putLocked(key, e)
}

func (l *ledger) touchLocked(t *Txn, key partition, offsets Offsets) {
	if t.hasEnded {
		return
	}
	now, again := t.touches[key]
	if !again {
		now = touch{leaderEpoch: -1, disruptions: l.w.tc.Disruptions(), record: noRecord}
		if !key.IsGroup() {
			p, _ := partitionOf(l.w.tc.CachedTopic(key.Topic), key.Index)
			now.leaderEpoch = p.LeaderEpoch
		}
	}
	now.offsets = now.offsets.with(offsets)
	touchMaps.Set(&t.touches, key, now)
	if l.owner.Value() != t.Handle {
		return
	}
	l.setTouchedLocked(key, true)
	l.open, l.mayTimeOut = openTxn{t.Identity, t.TV2, t.touches}, true
	l.watchLocked() // so that a successor finds this ledger
}

func (l *ledger) setTouchedLocked(key partition, touched bool) {
	for key, e := range l.decidedWithLocked(key) {
		e.touched = touched
		l.markers[key] = e
	}
}
