package txnsession

import (
	"cmp"
	"slices"
	"time"
)

// maxVisited limits the topics and groups in which a ledger looks for its predecessor's markers, for an ID that
// writes to ever new ones.
const maxVisited = 4096

// predecessor is the last transaction of an ID's previous owner.
type predecessor struct {
	ended
	now    identity           // the coordinator's, when it was described
	listed map[partition]bool // empty unless it was still in progress
	at     time.Time
}

// inherit records what the coordinator says about the ID before a takeover erases it.
func (l *ledger) inherit(st txnState, tv2 bool) {
	now := identity{st.ProducerID, st.ProducerEpoch}
	l.observe(st)
	if known, held := l.known(); now == known && st.State != "Ongoing" || held && tv2 && verdictOf(st) != Unknown && known.leadsTo(now) {
		return // nobody else has written since; at most a committer or the timeout has ended the transaction
	}
	p := &predecessor{ended: ended{now, verdictOf(st), tv2, max(st.StartTimestamp, 0)}, now: now, at: time.Now()}
	if tv2 && p.verdict != Unknown {
		p.ident.epoch-- // ending it has bumped the epoch, unless its client was older: see inheritedTransaction
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.previous, l.visited, l.held = p, nil, noIdentity
	p.listed = make(map[partition]bool)
	for _, topic := range st.Topics {
		for _, part := range topic.Partitions {
			p.listed[partition{topic.Topic, part}] = true
		}
	}
	for key := range p.listed {
		if key.topic != offsetsTopic {
			l.expectInheritedLocked(key, nil)
		}
	}
	l.watchLocked()
}

// hold records an identity that a session has got.
func (l *ledger) hold(id identity) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if id.id != l.held.id || id.epoch > l.held.epoch {
		l.held = id
	}
}

// known returns the last identity that this netclient has held or seen.
func (l *ledger) known() (_ identity, held bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.held == noIdentity && l.previous != nil {
		return l.previous.now, false
	}
	return l.held, true
}

// visitLocked expects the predecessor's markers in a topic or group when the ID first writes to it.
// The coordinator does not say where a completed transaction wrote.
func (l *ledger) visitLocked(key partition, offsets offsetSet) {
	if l.orphan && !key.isGroup() {
		l.w.outputs.add(key.topic)
	}
	i, again := l.findVisitedLocked(key)
	if again {
		return
	}
	if len(l.visited) == maxVisited {
		l.previous = nil
		return
	}
	l.visited = slices.Insert(l.visited, i, key.whole()) // a map would add a tenth to an idle session
	l.expectInheritedLocked(key, offsets)
	if key.isGroup() {
		return
	}
	if topic := l.w.tc.CachedTopic(key.topic); topic != nil {
		for part := range topic.Partitions {
			l.expectInheritedLocked(partition{key.topic, int32(part)}, nil)
		}
	}
}

// visit is visitLocked for a topic.
func (l *ledger) visit(topic string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.visitLocked(partition{topic, 0}, nil)
}

// predecessorWrote visits the topics of a relay, whose ID no other client uses.
func (l *ledger) predecessorWrote(topics []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.exclusive = true
	l.visitCachedLocked(topics)
}

// whole returns the key that stands for all partitions of p's topic, or for p's group.
func (p partition) whole() partition { return partition{p.topic, min(p.part, 0)} }

func (l *ledger) findVisitedLocked(key partition) (int, bool) {
	return slices.BinarySearchFunc(l.visited, key.whole(), func(a, b partition) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.part, b.part))
	})
}

// visitOutputs expects a predecessor's commit markers, before a loop's ID first writes, in the topics
// that loops are known to write to. Begin can then repair them, and no transaction has to fail.
func (l *ledger) visitOutputs() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.orphan && len(l.visited) == 0 && l.previous != nil && l.previous.verdict == Committed {
		l.visitCachedLocked(l.w.outputs.list())
	}
}

func (l *ledger) visitCachedLocked(topics []string) {
	for _, name := range topics {
		if _, cached := partitionOf(l.w.tc.CachedTopic(name), 0); cached {
			l.visitLocked(partition{name, 0}, nil)
		}
	}
}

func (l *ledger) expectInheritedLocked(key partition, offsets offsetSet) {
	if _, has := l.markers[key]; has || l.previous == nil {
		return
	}
	l.putLocked(key, expected{
		ended: l.previous.ended, later: ended{verdict: Nothing}, since: time.Now(),
		touch:     touch{leaderEpoch: -1, disruptions: l.w.tc.Disruptions(), offsets: offsets, records: noRecords},
		inherited: true, listed: l.previous.listed[key],
	})
}

func (l *ledger) wasListed(key partition) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.previous != nil && l.previous.listed[key]
}
