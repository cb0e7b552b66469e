package markerrepair

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// A marker is dropped only while its partition has no leader, and losing and regaining one bumps the leader
// epoch twice. So a transaction with a lost marker is *old*: it began at least two leader epochs ago. The check
// therefore asks the leader where those epochs end and where the first open transaction begins. Both requests
// are small and need only DESCRIBE. It lists the partition's producers, of which there may be thousands, only if
// an old transaction is open, or if one of this netclient's has become old before its marker was confirmed.

// survey is what the leader of a partition has reported. No old transaction can open during a leader epoch, so
// what a survey rules out for one ID stays ruled out, and the IDs of a restarted process share it.
type survey struct {
	topicID     [16]byte
	leaderEpoch int32
	oldBelow    int64                // the end of the records that are two leader epochs old
	stable      int64                // the last stable offset
	isListed    bool                 // open is known
	open        []transport.Producer // those with an open transaction
}

// rulesOut reports whether the marker of e is not missing, so that the producers need not be listed.
func (s survey) rulesOut(e expected) bool {
	switch {
	case e.record.begins(s.stable):
		return false
	case s.isListed:
		_, isOpen := s.openOf(e)
		return !isOpen
	case e.inherited: // every restart checks these, so the listing would be routine
		return s.isStablePast(e)
	}
	return e.record.beganAfter(s.oldBelow)
}

// isStablePast reports whether consumers can read past e's transaction. That is weaker than a listing: if retention
// deletes the first record of an open transaction, the last stable offset moves with the start of the log.
func (s survey) isStablePast(e expected) bool {
	return s.stable >= s.oldBelow || e.record.precedes(s.stable)
}

// openOf returns e's producer if it has e's transaction or an old one open.
func (s survey) openOf(e expected) (transport.Producer, bool) {
	for _, p := range s.open {
		if start := p.CurrentTxnStartOffset; p.ProducerID == e.ident.ID && (start < s.oldBelow || e.record.begins(start)) {
			return p, true
		}
	}
	return transport.Producer{}, false
}

// surveys holds the last survey of each partition, until the watcher's next round.
type surveys struct {
	mu   sync.Mutex
	last map[partition]survey
}

func (ss *surveys) rulesOut(key partition, topic *transport.Topic, e expected) bool {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	s, has := ss.last[key]
	isOfTopic := has && s.topicID == topic.ID // and not of a deleted one with its name
	return isOfTopic && s.leaderEpoch == topic.Partitions[key.Index].LeaderEpoch && s.rulesOut(e)
}

func (ss *surveys) put(key partition, s survey) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.last == nil {
		ss.last = make(map[partition]survey)
	}
	if was := ss.last[key]; s.isListed || !was.isListed || was.leaderEpoch != s.leaderEpoch {
		ss.last[key] = s
	}
}

func (ss *surveys) clear() {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	ss.last = nil
}

// topicAt is a topic and one of its leaders.
type topicAt struct {
	topic  string
	leader int32
}

// checkPartitions checks the partitions among keys. disruptions is the client's count before it got topics.
func (c *markerCheck) checkPartitions(ctx context.Context, keys []partition, topics map[string]*transport.Topic, disruptions uint64) {
	// A write does not wait for a leader that the transaction does not need, since it may be frozen. Its own
	// leader's other topics are included for a successor, so that one Begin repairs them all.
	own, _ := partitionOf(topics[c.key.Topic], c.key.Index)
	leaders := make(map[topicAt]*leaderCheck)
	for _, key := range keys {
		if key.IsGroup() {
			continue
		}
		e, topic := c.entries[key], topics[key.Topic]
		switch p, exists := partitionOf(topic, key.Index); {
		case !exists && (topic == nil || !errors.Is(topic.Err, kerr.LeaderNotAvailable)):
			c.forget(key) // the topic is deleted
		case p.Leader < 0:
			if !c.w.tc.OutageSince(e.disruptions) {
				c.w.tc.NoteOutage()
			}
			c.record(key, lossUndecided)
		case !coordinator.MayHaveLostLeader(0, p.LeaderEpoch), !coordinator.MayHaveLostLeader(e.leaderEpoch, p.LeaderEpoch), c.w.surveys.rulesOut(key, topic, e):
			c.confirm(key)
		case c.key == everywhere,
			key.Topic == c.key.Topic && !c.key.IsGroup() && (p.Leader == own.Leader || e.touched),
			p.Leader == own.Leader && e.inherited && !e.touched:
			at := topicAt{key.Topic, p.Leader}
			if leaders[at] == nil {
				leaders[at] = &leaderCheck{leader: p.Leader, topic: topic, suspects: make(map[int32]expected)}
			}
			e.found = lossDetail{leaderEpoch: p.LeaderEpoch, disruptions: disruptions, isShort: !p.InSync}
			leaders[at].suspects[key.Index], c.entries[key] = e, e
		}
	}
	var queries sync.WaitGroup
	for _, q := range leaders {
		queries.Go(func() { q.query(ctx, c.w) })
	}
	queries.Wait()
	for _, q := range leaders {
		c.applyLeader(ctx, q)
	}
}

// leaderCheck surveys the suspect partitions that one broker leads in a topic.
type leaderCheck struct {
	leader   int32
	topic    *transport.Topic
	suspects map[int32]expected

	surveys map[int32]survey
	err     error // of the offsets if there are no surveys, and otherwise of the producers
}

func (q *leaderCheck) query(ctx context.Context, w *watcher) {
	parts := slices.Sorted(maps.Keys(q.suspects))
	stable, err := listEnds(ctx, w.tc, q.leader, q.topic, parts, request.ReadCommitted)
	var oldBelow map[int32]int64
	if err == nil {
		oldBelow, err = endsOfOldEpochs(ctx, w.tc, q.leader, q.topic, parts)
	}
	if q.err = err; err != nil {
		return
	}
	q.surveys = make(map[int32]survey, len(parts))
	parts = slices.DeleteFunc(slices.Clone(parts), func(part int32) bool {
		key := partition{Topic: q.topic.Name, Index: part}
		q.surveys[part] = survey{topicID: q.topic.ID, leaderEpoch: q.topic.Partitions[part].LeaderEpoch, oldBelow: oldBelow[part], stable: stable[part]}
		w.surveys.put(key, q.surveys[part])
		if w.surveys.rulesOut(key, q.topic, q.suspects[part]) { // another ID may have listed the producers meanwhile
			delete(q.surveys, part)
			return true
		}
		return false
	})
	if len(parts) == 0 {
		return
	}
	// Any replica responds to this request, even one that lags. The others have shown that this is the leader.
	open, res := w.tc.OpenProducers(ctx, q.leader, q.topic.Name, parts...)
	if res.Err != nil {
		if res.Class != transport.ClassDenied {
			q.err = leaderError(res)
		}
		return
	}
	for part, s := range q.surveys {
		s.isListed, s.open = true, open[part]
		q.surveys[part] = s
		w.surveys.put(partition{Topic: q.topic.Name, Index: part}, s)
	}
}

func (c *markerCheck) applyLeader(ctx context.Context, q *leaderCheck) {
	var unchecked []partition
	for part, e := range q.suspects {
		key := partition{Topic: q.topic.Name, Index: part}
		s, isSuspect := q.surveys[part]
		p, isOpen := s.openOf(e)
		switch {
		case q.surveys != nil && (!isSuspect || s.rulesOut(e)):
			c.confirm(key)
		case isOpen:
			if err := c.applyProducer(ctx, key, key, q.leader, p); err != nil {
				c.fail(q.leader, err, key)
			}
		case isSuspect && e.record.begins(s.stable):
			c.recordLoss(key, e.ended, lossCertain)
		case isSuspect && s.isStablePast(e):
			c.confirm(key)
		case q.err != nil:
			unchecked = append(unchecked, key)
		default:
			c.applyBlocked(key)
		}
	}
	if len(unchecked) > 0 {
		c.fail(q.leader, q.err, unchecked...)
	}
}

// partitionOf returns a partition of a topic, which may be nil.
func partitionOf(topic *transport.Topic, part int32) (transport.Partition, bool) {
	if topic == nil || part < 0 || int(part) >= len(topic.Partitions) {
		return transport.Partition{Leader: -1, LeaderEpoch: -1}, false
	}
	return topic.Partitions[part], true
}
