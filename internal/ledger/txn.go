package ledger

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/coordinator"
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
	if p := l.previous; t.rejected && p != nil && len(p.dropped) < maxVisited && !slices.Contains(p.dropped, topic) {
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
	delete(l.markers, key)
}

// WroteAt records the offset of a batch that a leader has accepted.
func (t *Txn) WroteAt(key coordinator.Partition, offset int64) {
	l := t.ledger()
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if touch, has := t.touches[key]; has {
		if touch.records == noRecords || offset < touch.records.first {
			touch.records.first = offset
		}
		touch.records.last = max(touch.records.last, offset)
		t.touches[key] = touch
	}
}

// End enters the markers of t, which has ended. startMillis is its start time according to the coordinator,
// or 0 if that is unknown. nextSeqs has the session's next sequence numbers.
func (t *Txn) End(verdict Verdict, startMillis int64, nextSeqs map[coordinator.Partition]int32) {
	l := t.ledger()
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	replaced := l.owner.Value() != t.Handle
	txn, now := ended{t.Identity, verdict, t.TV2, startMillis}, time.Now()
	for key, touch := range t.touches {
		if !replaced {
			l.setTouchedLocked(key, false)
		}
		e, earlier := l.markers[key]
		if replaced && (!earlier || e.ident.Epoch > t.Identity.Epoch) {
			continue // the session that has taken over may have written there since
		}
		if earlier {
			e.later, e.touched, e.deferredAt = txn, false, 0
			if key.IsGroup() {
				e.offsets = touch.offsets.with(e.offsets)
			}
		} else {
			e = expected{ended: txn, touch: touch, lastSeq: nextSeqs[key] - 1, later: ended{verdict: Nothing}}
		}
		e.since = now
		l.putLocked(key, e)
	}
	touchMaps.Free(&t.touches)
	t.hasEnded = true
}

func (l *ledger) touchLocked(t *Txn, key partition, offsets Offsets) {
	if t.hasEnded {
		return
	}
	l.setTouchedLocked(key, true)
	now, again := t.touches[key]
	if !again {
		now = touch{leaderEpoch: -1, disruptions: l.w.tc.Disruptions(), records: noRecords}
		if !key.IsGroup() {
			p, _ := partitionOf(l.w.tc.CachedTopic(key.Topic), key.Index)
			now.leaderEpoch = p.LeaderEpoch
		}
	}
	now.offsets = now.offsets.with(offsets)
	touchMaps.Set(&t.touches, key, now)
}

func (l *ledger) setTouchedLocked(key partition, touched bool) {
	for key, e := range l.decidedWithLocked(key) {
		e.touched = touched
		l.markers[key] = e
	}
}
