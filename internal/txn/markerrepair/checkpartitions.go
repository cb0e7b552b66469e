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
	leaderEpoch int32                // the leader epoch during which the survey was made
	oldBelow    int64                // the offset below which records are at least two leader epochs old
	stable      int64                // the last stable offset
	isListed    bool                 // the producers have been listed, so open is known
	open        []transport.Producer // the producers that have an open transaction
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

// rulesOut reports whether a survey from the partition's current leader epoch shows that e's marker is not missing.
func (ss *surveys) rulesOut(key partition, topic *transport.Topic, e expected) bool {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	s, has := ss.last[key]
	isOfTopic := has && s.topicID == topic.ID // and not of a deleted one with its name
	return isOfTopic && s.leaderEpoch == topic.Partitions[key.Index].LeaderEpoch && s.rulesOut(e)
}

// put stores a survey, unless that would discard a listing of the producers from the same leader epoch.
func (ss *surveys) put(key partition, s survey) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.last == nil {
		ss.last = make(map[partition]survey)
	}
	was := ss.last[key]
	discardsListing := was.isListed && !s.isListed && was.leaderEpoch == s.leaderEpoch
	if !discardsListing {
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

// checkPartitions checks the partitions among keys. topics is the metadata of the coordinator's broker, and
// disruptions is the netclient's count from before that was requested.
func (c *markerCheck) checkPartitions(ctx context.Context, keys []partition, topics map[string]*transport.Topic, disruptions uint64) {
	written, _ := partitionOf(topics[c.writeTarget.Topic], c.writeTarget.Index)
	leaders := make(map[topicAt]*leaderCheck)
	for _, key := range keys {
		if key.IsGroup() {
			continue
		}
		e := c.entries[key]
		topic := topics[key.Topic]
		p, exists := partitionOf(topic, key.Index)
		awaitsLeader := topic != nil && errors.Is(topic.Err, kerr.LeaderNotAvailable)
		mayEverHaveLostLeader := coordinator.MayHaveLostLeader(0, p.LeaderEpoch)
		mayHaveLostLeaderSinceWrite := mayEverHaveLostLeader && coordinator.MayHaveLostLeader(e.leaderEpoch, p.LeaderEpoch)
		switch {
		case !exists && !awaitsLeader:
			c.forget(key) // the topic is deleted
		case p.Leader < 0:
			if !c.w.tc.OutageSince(e.disruptions) {
				c.w.tc.NoteOutage()
			}
			c.record(key, lossUndecided)
		case !mayHaveLostLeaderSinceWrite, c.w.surveys.rulesOut(key, topic, e):
			c.confirm(key)
		case c.coversPartition(key, e, p.Leader == written.Leader):
			at := topicAt{key.Topic, p.Leader}
			if leaders[at] == nil {
				leaders[at] = &leaderCheck{leader: p.Leader, topic: topic, suspects: make(map[int32]expected)}
			}
			e.found = lossDetail{leaderEpoch: p.LeaderEpoch, disruptions: disruptions, lacksReplica: !p.InSync}
			leaders[at].suspects[key.Index] = e
			c.entries[key] = e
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

// coversPartition reports whether the check queries the leader of key. sharesLeader is set if that broker also leads
// the partition that c.txn waits to write to.
//
// A write does not wait for a leader that the transaction does not need, since it may be frozen. Its own
// leader's other topics are included for a successor, so that one Begin repairs them all.
func (c *markerCheck) coversPartition(key partition, e expected, sharesLeader bool) bool {
	if c.writeTarget == everywhere {
		return true
	}
	isInWrittenTopic := key.Topic == c.writeTarget.Topic && !c.writeTarget.IsGroup()
	needsLeader := sharesLeader || e.touched
	isOnlyPredecessors := e.inherited && !e.touched
	return (isInWrittenTopic && needsLeader) || (sharesLeader && isOnlyPredecessors)
}

// leaderCheck surveys the suspect partitions that one broker leads in a topic.
type leaderCheck struct {
	leader   int32
	topic    *transport.Topic
	suspects map[int32]expected // the entries to check, by partition

	// surveys holds the surveys of the partitions that their offsets have not ruled out. It is nil if a request for
	// the offsets has failed.
	surveys map[int32]survey
	// err is the error of the request for the offsets if surveys is nil, and otherwise that of listing the producers.
	// It is nil if the ACLs deny that listing.
	err error
}

// query requests the offsets of the suspect partitions, and lists the producers of those that the offsets do not rule
// out. It sets q.surveys and q.err, and shares the surveys with the other IDs.
func (q *leaderCheck) query(ctx context.Context, w *watcher) {
	suspects := slices.Sorted(maps.Keys(q.suspects))
	stable, err := listEnds(ctx, w.tc, q.leader, q.topic, suspects, request.ReadCommitted)
	if err != nil {
		q.err = err
		return
	}
	oldBelow, err := endsOfOldEpochs(ctx, w.tc, q.leader, q.topic, suspects)
	if err != nil {
		q.err = err
		return
	}
	q.surveys = make(map[int32]survey, len(suspects))
	parts := make([]int32, 0, len(suspects)) // the partitions whose producers must be listed
	for _, part := range suspects {
		key := partition{Topic: q.topic.Name, Index: part}
		s := survey{topicID: q.topic.ID, leaderEpoch: q.topic.Partitions[part].LeaderEpoch, oldBelow: oldBelow[part], stable: stable[part]}
		w.surveys.put(key, s)
		if !w.surveys.rulesOut(key, q.topic, q.suspects[part]) { // another ID may have listed the producers meanwhile
			q.surveys[part] = s
			parts = append(parts, part)
		}
	}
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
		s.isListed = true
		s.open = open[part]
		q.surveys[part] = s
		w.surveys.put(partition{Topic: q.topic.Name, Index: part}, s)
	}
}

// applyLeader concludes the check of each of q's partitions from its survey, or records that it is unchecked.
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
