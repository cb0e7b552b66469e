package markerrepair

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// maxVisited limits the topics and groups in which a ledger looks for its predecessor's markers, for an ID that
// writes to ever new ones.
const maxVisited = 4096

// predecessor is the last transaction of an ID's previous owner.
type predecessor struct {
	ended
	// now is the identity that the coordinator had when it described the transaction.
	now identity
	// listed holds the partitions that the coordinator listed. It is empty unless the transaction was in progress.
	listed map[partition]bool
	// at is when the transaction was described.
	at time.Time
	// isOwn is set if the epoch shows that the ID has had no owner since a session of this netclient.
	isOwn bool
	// wasOngoing is set if the transaction was open. listed can be empty even then, because the
	// coordinator omits the topics that the client may not describe, usually including __consumer_offsets.
	wasOngoing bool

	// dropped holds the topics for visitDropped. The ledger's mu guards it.
	dropped []string
}

// contradicts reports whether p, which may be nil, is another client's transaction that has followed txn with the
// other outcome, and may have written to key without the ledger knowing.
func (p *predecessor) contradicts(txn ended, key partition) bool {
	if p == nil || p.isOwn || p.showsWritesTo(key) {
		return false
	}
	isLater := p.ident.ID == txn.ident.ID && p.ident.Epoch > txn.ident.Epoch
	verdict := p.likelyVerdict()
	return isLater && verdict != Unknown && verdict != txn.verdict
}

// likelyVerdict returns p's verdict, and assumes that the takeover has aborted an open transaction whose end
// the ledger has not seen. That is reason enough to withhold a marker, but not to write one.
func (p *predecessor) likelyVerdict() Verdict {
	if p.verdict == Unknown && p.wasOngoing {
		return Aborted
	}
	return p.verdict
}

// showsWritesTo reports whether the coordinator's list shows if p has written to key. The list names no groups.
func (p *predecessor) showsWritesTo(key partition) bool {
	hasList := p.wasOngoing || len(p.listed) > 0
	return hasList && !key.IsGroup()
}

// inherit records what the coordinator says about the ID before a takeover erases it.
func (l *ledger) inherit(st txnState, tv2 bool) {
	now := st.Identity()
	l.observe(st)
	known, held := l.known()
	l.mu.Lock()
	defer l.mu.Unlock()
	hasOnlyEnded := held && verdictOf(st) != Unknown && known.LeadsTo(now) // by a committer or the timeout
	isAtRest := now == known && !st.IsOngoing()
	isUnchanged := isAtRest || (tv2 && hasOnlyEnded)
	if isUnchanged && !l.owner.open.mayHaveEndedUnseen(st) {
		l.endOpenLocked(st, nil)
		return
	}
	hasOwnEpoch := held && now == known
	hasOwnTxnEnded := hasOnlyEnded && l.owner.mayTimeOut
	p := &predecessor{
		ended: ended{ident: now, verdict: verdictOf(st), tv2: tv2, start: max(st.StartTimestamp, 0)},
		now:   now, at: time.Now(), isOwn: hasOwnEpoch || hasOwnTxnEnded, wasOngoing: st.IsOngoing(),
	}
	if tv2 && p.verdict != Unknown {
		p.ident.Epoch-- // ending it has bumped the epoch, unless its client was older: see inheritedTransaction
	}
	l.takeover.previous = p
	l.takeover.visited = nil
	l.owner.held = coordinator.NoIdentity
	p.listed = make(map[partition]bool)
	for _, topic := range st.Topics {
		for _, part := range topic.Partitions {
			p.listed[partition{Topic: topic.Topic, Index: part}] = true
		}
	}
	l.endOpenLocked(st, p)
	for key := range p.listed {
		if key.Topic != coordinator.OffsetsTopic {
			l.expectInheritedLocked(key, nil)
		}
	}
	l.watchLocked()
}

// endOpenLocked enters the markers of the transaction that a session of this netclient believes open, if st describes
// it. That session is about to be replaced, so it will not enter them itself. p is the predecessor for st, if any.
func (l *ledger) endOpenLocked(st txnState, p *predecessor) {
	open := l.owner.open
	l.owner.open = openTxn{}
	txn := ended{ident: open.ident, verdict: verdictOf(st), tv2: open.tv2, start: max(st.StartTimestamp, 0), isUntimed: true}
	for key, touch := range open.touches {
		l.markers.setTouched(key, false)
		if open.isDescribedBy(st) {
			l.expectLocked(key, expected{ended: txn, touch: touch, lastSeq: -1, since: time.Now(), from: p})
		}
	}
}

// known returns the last identity that this netclient has held or seen. held is false if it has only seen that
// identity in the description of a predecessor.
func (l *ledger) known() (_ identity, held bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.owner.held == coordinator.NoIdentity && l.takeover.previous != nil {
		return l.takeover.previous.now, false
	}
	return l.owner.held, true
}

// visitLocked expects the predecessor's markers in a topic or group when the ID first writes to it.
// The coordinator does not say where a completed transaction wrote.
func (l *ledger) visitLocked(key partition, offsets Offsets) {
	if l.isLoopID && !key.IsGroup() {
		l.w.outputs.add(key.Topic)
	}
	if l.takeover.previous == nil || l.takeover.visited.has(key) {
		return
	}
	if len(l.takeover.visited) == maxVisited {
		l.takeover.previous = nil
		return
	}
	topic := l.w.tc.CachedTopic(key.Topic)
	if key.IsGroup() || topic == nil || len(topic.Partitions) == 0 { // AddPartitions does not load the topic
		l.takeover.visited.add(key)
		l.expectInheritedLocked(key, offsets)
		return
	}
	for part := range max(int32(len(topic.Partitions)), key.Index+1) {
		if in := (partition{Topic: key.Topic, Index: part}); !l.takeover.visited.has(in) {
			l.expectInheritedLocked(in, nil)
		}
	}
	l.takeover.visited.add(wholeTopic(key.Topic))
}

// visitedSet is a set of whole topics, single partitions and groups. It is a sorted slice, because a map would add a
// tenth to the memory of an idle session.
type visitedSet []partition

// wholeTopic returns the key that stands for all partitions of a topic in a visitedSet.
func wholeTopic(name string) partition { return partition{Topic: name, Index: math.MaxInt32} }

// has reports whether the set covers key, alone or as part of its topic.
func (v *visitedSet) has(key partition) bool {
	_, hasKey := slices.BinarySearchFunc(*v, key, comparePartitions)
	_, hasTopic := slices.BinarySearchFunc(*v, wholeTopic(key.Topic), comparePartitions)
	return hasKey || (hasTopic && !key.IsGroup())
}

func (v *visitedSet) add(key partition) {
	i, _ := slices.BinarySearchFunc(*v, key, comparePartitions)
	*v = slices.Insert(*v, i, key)
}

func comparePartitions(a, b partition) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Index, b.Index))
}

// visitOutputs expects a predecessor's commit markers, before a loop's ID first writes, in the topics
// that loops are known to write to. Begin can then repair them, and no transaction has to fail.
func (l *ledger) visitOutputs(ctx context.Context) {
	l.mu.Lock()
	followsCommit := l.takeover.previous != nil && l.takeover.previous.verdict == Committed
	isFirst := l.isLoopID && followsCommit && len(l.takeover.visited) == 0
	l.mu.Unlock()
	if isFirst {
		l.visitTopics(ctx, l.w.outputs.list())
	}
}

// visitDropped expects the predecessor's markers in the topics that a rejected transaction did not reach.
//
// Suppose a restarted loop writes to six topics, each of which may lack a marker. The check of the first
// fails the transaction before the writer has the metadata of the others. If Begin repaired only the first
// topic, the transaction would fail up to six times. A loop may retry with its other ID, which finds the
// topics through visitOutputs.
func (l *ledger) visitDropped(ctx context.Context) {
	l.mu.Lock()
	var topics []string
	if p := l.takeover.previous; p != nil {
		topics = p.dropped
		p.dropped = nil
	}
	l.mu.Unlock()
	l.visitTopics(ctx, topics)
}

// visitTopics loads the metadata of the topics, and expects the predecessor's markers in them.
func (l *ledger) visitTopics(ctx context.Context, topics []string) {
	if len(topics) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, beginCheckLimit)
	defer cancel()
	for _, name := range topics {
		if l.w.tc.CachedTopic(name) == nil {
			_, _ = l.w.tc.Topic(ctx, name) // a topic that stays uncached is visited by its first write
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.visitCachedLocked(topics)
}

// visitCachedLocked expects the predecessor's markers in those of the topics whose metadata is cached.
func (l *ledger) visitCachedLocked(topics []string) {
	for _, name := range topics {
		if _, cached := partitionOf(l.w.tc.CachedTopic(name), 0); cached {
			l.visitLocked(partition{Topic: name}, nil)
		}
	}
}

// expectInheritedLocked enters the predecessor's marker. An entry from before the predecessor does not cover it.
func (l *ledger) expectInheritedLocked(key partition, offsets Offsets) {
	if l.takeover.previous == nil {
		return
	}
	isPrevious := func(e expected) bool { return e.from == l.takeover.previous }
	if e, has := l.markers.byKey[key]; has && e.some(isPrevious) {
		return
	}
	l.expectLocked(key, expected{
		ended: l.takeover.previous.ended, since: time.Now(),
		touch:     touch{leaderEpoch: -1, disruptions: l.w.tc.Disruptions(), offsets: offsets, record: noRecord},
		inherited: true, from: l.takeover.previous, listed: l.takeover.previous.listed[key],
	})
}
