package txnsession

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/transport"
)

// everywhere, as the key of a check, covers all expected markers.
var everywhere partition

// markerCheck is one pass over the expected markers of a ledger.
type markerCheck struct {
	*ledger
	txn     *transaction // that waits to write to key; nil if key is everywhere
	key     partition
	st      txnState
	entries map[partition]expected // as they were before st was requested
}

// check forgets the markers that were written, writes the missing ones if the ACLs allow, and
// records the loss of the rest. It returns the coordinator's state. The caller holds the turn.
func (l *ledger) check(ctx context.Context, t *transaction, key partition) (txnState, error) {
	c := markerCheck{ledger: l, txn: t, key: key}
	l.mu.Lock()
	l.checking, c.entries = true, maps.Clone(l.markers)
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.checking = false
	}()
	if len(c.entries) == 0 {
		return c.st, nil
	}
	err := error(kerr.UnsupportedVersion)
	if l.w.tc.Repairs(ctx, l.id) {
		err = c.run(ctx)
	}
	if errors.Is(err, kerr.UnsupportedVersion) { // such a broker does not have the bug
		for key := range c.entries {
			c.confirm(key)
		}
		err = nil
	}
	return c.st, err
}

func (c *markerCheck) run(ctx context.Context) (err error) {
	// The coordinator comes first: until it has completed a transaction, it may yet drop a marker.
	if c.st, err = describe(ctx, c.w.tc.Lookup(), c.id); err != nil && !errors.Is(err, kerr.TransactionalIDNotFound) {
		return err
	}
	c.observe(c.st)
	var topics []string
	for key, e := range c.entries {
		e.learn(c.st)
		e.later.learn(c.st)
		c.entries[key] = e
		if c.applyCoordinator(key, e) && !key.isGroup() {
			topics = append(topics, key.topic)
		}
	}
	if len(topics) > 0 {
		if err := c.checkPartitions(ctx, topics); err != nil {
			return err
		}
	}
	for key, e := range c.entries {
		if key.isGroup() && (c.key == everywhere || c.key == key) {
			if err := c.checkGroup(ctx, key, e); err != nil {
				return err
			}
		}
	}
	return nil
}

// applyCoordinator applies what the coordinator's state shows, and reports whether the entry needs
// a further check.
func (c *markerCheck) applyCoordinator(key partition, e expected) bool {
	now, ongoing := identity{c.st.ProducerID, c.st.ProducerEpoch}, c.st.State == "Ongoing"
	if t := c.txn; t != nil && e.touched && now == t.ident {
		listed := hasPartition(c.st, Witness{Topic: key.topic, Partition: key.part})
		switch {
		case ongoing && t.tv2() && listed: // a leader has added it, after the earlier markers
			c.confirm(key)
			return false
		case key == c.key && (!ongoing || t.tv2() && !key.isGroup()): // the failed attempt had no effect
			e.touched = false
			c.entries[key] = e
			c.update(key, func(e *expected) {
				e.touched = false
				delete(t.touches, key)
			})
		}
	}
	isOpen := func(txn ended) bool {
		return ongoing && now == txn.ident && txn.verdict != Nothing && (txn.tv2 || txn.verdict == Unknown)
	}
	ownerIsWriting := ongoing && e.inherited && now == e.ident // no takeover has fenced it
	if strings.HasPrefix(c.st.State, "Prepare") || isOpen(e.ended) || isOpen(e.later) || ownerIsWriting {
		c.record(key, lossUndecided)
		return false
	}
	return true
}

// update changes the ledger's entry, unless that was replaced or removed during the check.
func (c *markerCheck) update(key partition, change func(*expected)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, has := c.markers[key]; has && e.serial == c.entries[key].serial {
		change(&e)
		c.markers[key], c.hasLosses = e, c.hasLosses || e.loss != lossUnchecked
	}
}

// record concludes the check of an entry, which stays in the ledger.
func (c *markerCheck) record(key partition, result loss) {
	c.update(key, func(e *expected) { e.loss = result })
	delete(c.entries, key)
}

// confirm concludes the check of an entry by removing it from the ledger.
func (c *markerCheck) confirm(key partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.markers[key].serial == c.entries[key].serial {
		delete(c.markers, key)
	}
	delete(c.entries, key)
}

// topicAt is a topic and one of its leaders.
type topicAt struct {
	topic  string
	leader int32
}

func (c *markerCheck) checkPartitions(ctx context.Context, names []string) error {
	disruptions := c.w.tc.Disruptions()
	// If the coordinator has dropped a marker, its own metadata shows the outage.
	topics, _, err := c.w.tc.LeadersAt(ctx, transport.TxnCoordinator(c.id), names...)
	if err != nil {
		return err
	}
	// A write does not wait for a leader that the transaction does not need, since it may be frozen. Its own
	// leader's other topics are included for a successor, which would otherwise wait for blockedAfter in each.
	own, _ := partitionOf(topics[c.key.topic], c.key.part)
	suspects := make(map[topicAt][]int32)
	for key, e := range c.entries {
		if key.isGroup() {
			continue
		}
		topic := topics[key.topic]
		switch p, exists := partitionOf(topic, key.part); {
		case !exists && (topic == nil || !errors.Is(topic.Err, kerr.LeaderNotAvailable)), !e.mayHaveLostLeader(p):
			c.confirm(key)
		case p.Leader < 0:
			c.record(key, lossUndecided)
		case c.key == everywhere,
			key.topic == c.key.topic && !c.key.isGroup() && (p.Leader == own.Leader || e.touched),
			p.Leader == own.Leader && e.inherited && !e.touched:
			at := topicAt{key.topic, p.Leader}
			suspects[at] = append(suspects[at], key.part)
			e.repaired = touch{leaderEpoch: p.LeaderEpoch, disruptions: disruptions}
			c.entries[key] = e
		}
	}
	// Concurrently, since each query may take blockedAfter, and Begin allows only a few of those.
	var queries sync.WaitGroup
	var leaders []*leaderCheck
	for at, parts := range suspects {
		q := &leaderCheck{at: at, parts: parts, topic: topics[at.topic]}
		leaders = append(leaders, q)
		queries.Go(func() { q.query(ctx, c.w.tc) })
	}
	queries.Wait()
	for _, q := range leaders {
		if failed := c.applyLeader(ctx, q); c.key == everywhere || q.at.topic == c.key.topic {
			err = cmp.Or(err, failed)
		}
	}
	return err
}

// leaderCheck checks suspect partitions with DescribeProducers or, without READ on the topic, by
// their last stable offsets.
type leaderCheck struct {
	at    topicAt
	parts []int32
	topic *transport.Topic

	exact   bool
	open    map[int32][]transport.Producer
	blocked []int32
	res     transport.Result
}

func (q *leaderCheck) query(ctx context.Context, tc *transport.Client) {
	q.open, q.res = tc.OpenProducers(ctx, q.at.leader, q.at.topic, q.parts...)
	if q.exact = q.res.Class != transport.ClassDenied; q.exact {
		return
	}
	// If a partition has had a leader since it was created, its open transaction is another producer's.
	parts := slices.DeleteFunc(slices.Clone(q.parts), func(part int32) bool {
		return !touch{leaderEpoch: 0}.mayHaveLostLeader(q.topic.Partitions[part])
	})
	if q.res = (transport.Result{}); len(parts) > 0 {
		q.blocked, q.res = blockedPartitions(ctx, tc, q.at, parts)
	}
}

func (c *markerCheck) applyLeader(ctx context.Context, q *leaderCheck) error {
	if q.res.Err != nil && q.res.Class != transport.ClassRefresh {
		return q.res.Err
	}
	for _, part := range q.parts {
		switch key := (partition{q.at.topic, part}); {
		case q.res.Err != nil:
			c.record(key, lossUndecided)
		case q.exact:
			c.applyProducers(ctx, key, key, q.at.leader, q.open[part])
		case slices.Contains(q.blocked, part):
			c.applyBlocked(key)
		default:
			c.confirm(key)
		}
	}
	return nil
}

// checkGroup checks a group by its pending offsets. The documented ACLs do not include
// __consumer_offsets, which would show whose they are.
func (c *markerCheck) checkGroup(ctx context.Context, key partition, e expected) error {
	tc := c.w.tc
	e.repaired = touch{leaderEpoch: -1, disruptions: tc.Disruptions(), offsets: e.offsets}
	c.entries[key] = e
	pending, err := offsetsPending(ctx, tc, key.topic, e.offsets, 0)
	if err != nil {
		return err
	}
	if pending {
		if in, leader, ok := offsetsPartition(ctx, tc, key.topic); ok {
			if open, res := tc.OpenProducers(ctx, leader, in.topic, in.part); res.Err == nil {
				e.listed = e.inherited && c.wasListed(in)
				c.entries[key] = e
				c.applyProducers(ctx, key, in, leader, open[in.part])
				return nil
			}
		}
		patience := blockedAfter
		if e.touched {
			patience = 0 // they may be the open transaction's own
		}
		if pending, err = offsetsPending(ctx, tc, key.topic, e.offsets, patience); err != nil {
			return err
		}
	}
	if pending {
		c.applyBlocked(key)
	} else {
		c.confirm(key)
	}
	return nil
}

func (l *ledger) wasListed(key partition) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.previous != nil && l.previous.listed[key]
}

// applyProducers concludes the check of key from the open transactions in its partition.
func (c *markerCheck) applyProducers(ctx context.Context, key, in partition, leader int32, open []transport.Producer) {
	e := c.entries[key]
	i := slices.IndexFunc(open, func(p transport.Producer) bool { return p.ProducerID == e.ident.id })
	if i < 0 {
		c.confirm(key)
		return
	}
	p := open[i]
	txn, ours := e.transactionOf(p, key.isGroup())
	if !ours {
		c.confirm(key)
		return
	}
	// Before TV2, the marker would also decide what the open transaction writes meanwhile, or has
	// written. A commit's last sequence number rules out the latter.
	shared := !txn.tv2 && e.touched && (key != c.key || key.isGroup() || txn.verdict != Committed)
	// A predecessor that is not fenced may have begun another transaction with that epoch since st.
	shared = shared || !txn.tv2 && e.inherited && txn.ident == identity{c.st.ProducerID, c.st.ProducerEpoch}
	if txn.verdict != Unknown && !shared && c.writeMarker(ctx, in, leader, p, txn) {
		c.report(key, leader, txn, lossCertain, e.inherited)
		c.confirm(key)
		return
	}
	c.recordLoss(key, txn, lossCertain)
}

// transactionOf returns the transaction that is open in a partition, or false if it is a later one.
func (e expected) transactionOf(p transport.Producer, isGroup bool) (ended, bool) {
	epoch := int16(p.ProducerEpoch)
	grown := !e.tv2 && !isGroup && !e.inherited && e.verdict == Committed && p.LastSequence != e.lastSeq
	switch {
	case e.later.verdict != Nothing && epoch == e.later.ident.epoch && (epoch != e.ident.epoch || grown):
		return e.later, true
	case epoch > e.ident.epoch, grown:
		return ended{}, false
	case epoch < e.ident.epoch && (e.tv2 || !e.listed):
		e.verdict = Unknown // an even earlier transaction
	case !e.tv2 && !isGroup && !e.inherited && e.verdict == Committed:
	case !e.tv2 && (e.inherited || epoch == e.later.ident.epoch):
		e.verdict = e.unverifiedVerdict() // the epoch does not identify the transaction
	}
	e.ident.epoch = epoch
	return e.ended, true
}

// unverifiedVerdict returns the outcome of whichever transaction of the ID is open in the partition.
//
// A predecessor's last abort says nothing about partitions that the coordinator has not listed. It may
// have committed, lost that marker, and then aborted the next transaction because of the same outage.
func (e expected) unverifiedVerdict() Verdict {
	if e.later.verdict != Nothing && e.later.verdict != e.verdict || e.inherited && !e.listed && e.verdict != Committed {
		return Unknown
	}
	return e.verdict
}

// applyBlocked concludes the check of key when some transaction stays open there.
func (c *markerCheck) applyBlocked(key partition) {
	e := c.entries[key]
	if e.verdict = e.unverifiedVerdict(); e.verdict != Unknown {
		c.recordLoss(key, e.ended, lossPossible)
		return
	}
	level := kgo.LogLevelWarn
	if e.inherited {
		level = kgo.LogLevelInfo // there is no sign of an outage
	}
	c.w.tc.Logger().Log(level, `a transaction stays open, and the ACLs do not show whose; run "ktxn hanging" to see whether Kafka has lost its marker`,
		"transactional_id", c.id, "producer_id", e.ident.id, "in", key.place())
	c.confirm(key)
}

func (c *markerCheck) recordLoss(key partition, txn ended, result loss) {
	repaired := c.entries[key].repaired
	c.update(key, func(e *expected) { e.ended, e.later, e.repaired = txn, ended{verdict: Nothing}, repaired })
	c.record(key, result)
}
