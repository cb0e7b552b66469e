package ledger

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/coordinator"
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

	dropped []string // topics for visitDropped; guarded by the ledger's mu
}

// inherit records what the coordinator says about the ID before a takeover erases it.
func (l *ledger) inherit(st txnState, tv2 bool) {
	now := st.Identity()
	l.observe(st)
	if known, held := l.known(); now == known && st.State != "Ongoing" || held && tv2 && verdictOf(st) != Unknown && known.LeadsTo(now) {
		return // nobody else has written since; at most a committer or the timeout has ended the transaction
	}
	p := &predecessor{ended: ended{now, verdictOf(st), tv2, max(st.StartTimestamp, 0)}, now: now, at: time.Now()}
	if tv2 && p.verdict != Unknown {
		p.ident.Epoch-- // ending it has bumped the epoch, unless its client was older: see inheritedTransaction
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.previous, l.visited, l.held = p, nil, coordinator.NoIdentity
	p.listed = make(map[partition]bool)
	for _, topic := range st.Topics {
		for _, part := range topic.Partitions {
			p.listed[partition{Topic: topic.Topic, Index: part}] = true
		}
	}
	for key := range p.listed {
		if key.Topic != coordinator.OffsetsTopic {
			l.expectInheritedLocked(key, nil)
		}
	}
	l.watchLocked()
}

// known returns the last identity that this netclient has held or seen.
func (l *ledger) known() (_ identity, held bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.held == coordinator.NoIdentity && l.previous != nil {
		return l.previous.now, false
	}
	return l.held, true
}

// visitLocked expects the predecessor's markers in a topic or group when the ID first writes to it.
// The coordinator does not say where a completed transaction wrote.
func (l *ledger) visitLocked(key partition, offsets Offsets) {
	if l.orphan && !key.IsGroup() {
		l.w.outputs.add(key.Topic)
	}
	i, again := l.findVisitedLocked(key)
	if again {
		return
	}
	if len(l.visited) == maxVisited {
		l.previous = nil
		return
	}
	l.visited = slices.Insert(l.visited, i, whole(key)) // a map would add a tenth to an idle session
	l.expectInheritedLocked(key, offsets)
	if key.IsGroup() {
		return
	}
	if topic := l.w.tc.CachedTopic(key.Topic); topic != nil {
		for part := range topic.Partitions {
			l.expectInheritedLocked(partition{Topic: key.Topic, Index: int32(part)}, nil)
		}
	}
}

// whole returns the key that stands for all partitions of p's topic, or for p's group.
func whole(p partition) partition { return partition{Topic: p.Topic, Index: min(p.Index, 0)} }

func (l *ledger) findVisitedLocked(key partition) (int, bool) {
	return slices.BinarySearchFunc(l.visited, whole(key), func(a, b partition) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Index, b.Index))
	})
}

// visitOutputs expects a predecessor's commit markers, before a loop's ID first writes, in the topics
// that loops are known to write to. Begin can then repair them, and no transaction has to fail.
func (l *ledger) visitOutputs(ctx context.Context) {
	l.mu.Lock()
	isFirst := l.orphan && len(l.visited) == 0 && l.previous != nil && l.previous.verdict == Committed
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
	if p := l.previous; p != nil {
		topics, p.dropped = p.dropped, nil
	}
	l.mu.Unlock()
	l.visitTopics(ctx, topics)
}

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

func (l *ledger) visitCachedLocked(topics []string) {
	for _, name := range topics {
		if _, cached := partitionOf(l.w.tc.CachedTopic(name), 0); cached {
			l.visitLocked(partition{Topic: name}, nil)
		}
	}
}

func (l *ledger) expectInheritedLocked(key partition, offsets Offsets) {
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
