package markerrepair

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// everywhere is the writeTarget of a check that no write waits for: the watcher's or Begin's. Such a check may query
// the leader of any partition. It skips the groups to which the open transaction may have sent offsets, since those
// would look like the offsets of a lost marker.
var everywhere partition

// markerCheck is one pass over the expected markers of a ledger.
type markerCheck struct {
	*ledger
	// txn is the transaction whose write waits for the check. It is nil if writeTarget is everywhere.
	txn *Txn
	// writeTarget is the partition or group that txn waits to write to. The check considers the other entries too, but
	// writeTarget determines which leaders and group coordinators it queries: see coversPartition and checkGroups.
	writeTarget partition
	// st is the coordinator's description of the ID, if isDescribed is set.
	st txnState
	// entries is a copy of the ledger's entries from before st was requested. An entry is deleted from it when its
	// check is concluded.
	entries map[partition]expected
	// revealed lists the keys whose entries have passed to a later transaction, which is not checked yet.
	revealed []partition
	// failures holds the requests that have failed.
	failures []failedQuery

	isDescribed bool
}

// failedQuery is a request of a check that has failed, and the entries that it has left unchecked.
type failedQuery struct {
	err  error
	node int32 // the broker that was queried, or -1 if none was found
	keys []partition
}

// check forgets the markers that were written, writes the missing ones if the ACLs allow, and records the
// loss of the rest. Its requests may take as long as limit; isComplete is false if one has failed. It returns
// the coordinator's state. The caller holds the turn.
func (l *ledger) check(ctx context.Context, limit time.Duration, t *Txn, writeTarget partition) (_ txnState, isComplete bool, _ error) {
	c := markerCheck{ledger: l, txn: t, writeTarget: writeTarget}
	l.mu.Lock()
	l.checking = true
	c.entries = maps.Clone(l.markers.byKey)
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.checking = false
	}()
	if len(c.entries) == 0 {
		return c.st, true, nil
	}
	repairs := l.w.tc.Repairs(ctx, l.id)
	bounded, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if !repairs {
		// A coordinator that is down may return with an affected release, and drop the markers then.
		if _, err := l.w.tc.TransactionVersion(bounded, l.id, false); err != nil && bounded.Err() != nil {
			return c.st, false, context.Cause(ctx)
		}
		repairs = l.w.tc.Repairs(ctx, l.id)
	}
	if !repairs || l.repair.silence.isIgnored() {
		c.forgetUnchecked()
		return c.st, true, nil
	}
	c.run(bounded)
	err := c.applyFailures(ctx)
	return c.st, len(c.failures) == 0, err
}

// run queries the transaction coordinator, and then the leaders and group coordinators. It collects the requests that
// fail in c.failures.
func (c *markerCheck) run(ctx context.Context) {
	target := transport.TxnCoordinator(c.id)
	// The coordinator comes first: until it has completed a transaction, it may yet drop a marker.
	node, err := c.w.tc.Coordinator(ctx, target)
	if err == nil && !c.entriesPrecedeInitialize() {
		err = c.describeOnce(ctx)
	}
	if err != nil {
		c.fail(node, err, slices.Collect(maps.Keys(c.entries))...)
		return
	}
	var topics []string
	for key, e := range c.entries {
		e.learnAll(c.st)
		c.entries[key] = e
		needsMore := c.applyCoordinator(key, e)
		if needsMore && !key.IsGroup() {
			topics = append(topics, key.Topic)
		}
	}
	var metadata map[string]*transport.Topic
	disruptions := c.w.tc.Disruptions()
	if len(topics) > 0 {
		// If the coordinator has dropped a marker, its own metadata shows the outage.
		metadata, _, err = c.w.tc.LeadersAt(ctx, target, topics...)
		if err != nil {
			c.fail(node, err, slices.Collect(maps.Keys(c.entries))...)
			return
		}
	}
	keys := slices.Collect(maps.Keys(c.entries))
	for len(keys) > 0 {
		c.checkPartitions(ctx, keys, metadata, disruptions)
		c.checkGroups(ctx, keys)
		keys = c.revealed
		c.revealed = nil
	}
}

// entriesPrecedeInitialize reports whether all entries are from before the InitProducerId of the session that is
// writing. The coordinator accepts that request only when their transactions are complete.
func (c *markerCheck) entriesPrecedeInitialize() bool {
	for _, e := range c.entries {
		hasBeenWritten := e.rewritten || e.touched || len(e.later) > 0
		if !e.inherited || hasBeenWritten {
			return false
		}
	}
	return c.txn != nil && c.belongsTo(c.txn.Handle)
}

// describeOnce sets c.st unless it is set, and lets the ledger learn outcomes from it.
func (c *markerCheck) describeOnce(ctx context.Context) (err error) {
	if !c.isDescribed {
		c.st, err = c.describe(ctx)
		c.isDescribed = err == nil
		c.observe(c.st)
	}
	return err
}

// describe requests the coordinator's state. It returns the zero state for an ID that the coordinator has forgotten.
func (c *markerCheck) describe(ctx context.Context) (txnState, error) {
	st, err := c.describeShared(ctx)
	if errors.Is(err, kerr.TransactionalIDNotFound) {
		err = nil
	}
	return st, err
}

// applyCoordinator applies what the coordinator's state shows, and reports whether the entry needs
// a further check.
func (c *markerCheck) applyCoordinator(key partition, e expected) bool {
	now := c.st.Identity()
	ongoing := c.st.IsOngoing()
	t := c.txn
	isCurrent := t != nil && now == t.Identity // the coordinator's state is that of the writer's epoch
	if isCurrent && e.touched && sharesMarker(key, c.writeTarget) {
		isOmitted := t.TV2 && !key.IsGroup() && !c.st.Lists(key.Topic, key.Index)
		if !ongoing || isOmitted { // the failed attempt had no effect
			e.touched = false
			c.entries[key] = e
			c.update(key, func(e *expected) {
				e.touched = false
				delete(t.touches, key)
			})
		}
	}
	isOpen := func(txn expected) bool {
		// Before TV2, the session's next transaction has the same identity, unless it has had to bump the epoch.
		isLastOfEpoch := txn.tv2 || txn.verdict == Unknown || txn.isUntimed
		isEpochOpen := ongoing && now == txn.ident
		return isEpochOpen && (isLastOfEpoch || txn.inherited) // no takeover has fenced a predecessor
	}
	if c.st.IsEnding() || e.some(isOpen) {
		c.record(key, lossUndecided)
		return false
	}
	return true
}

// update changes the ledger's entry, unless that was replaced or removed during the check.
func (c *markerCheck) update(key partition, change func(*expected)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, has := c.markers.byKey[key]; has && e.serial == c.entries[key].serial {
		change(&e)
		c.markers.byKey[key] = e
		if e.loss != lossUnchecked {
			c.markers.mayHaveSuspects = true
		}
	}
}

// record concludes the check of an entry, which stays in the ledger.
func (c *markerCheck) record(key partition, result loss) {
	c.update(key, func(e *expected) { e.loss = result })
	delete(c.entries, key)
}

// recordLoss concludes the check of an entry whose marker is lost, or may be. txn is the transaction that is open there.
//
// It stores what the check has found, by which canRepeat decides whether an empty transaction may repeat the marker.
// If a Begin has left the entry to the watcher, recordLoss undoes that, so that the next Begin considers the new result.
func (c *markerCheck) recordLoss(key partition, txn ended, result loss) {
	found := c.entries[key].found
	c.update(key, func(e *expected) {
		// A loop or relay that has just written there will do so again, and would then wait for the replicas anyway.
		writesAgain := c.exclusive && !e.isPresumed()
		found.lacksReplica = found.lacksReplica && !writesAgain
		e.ended = txn
		e.found = found
		e.deferredAt = 0
	})
	c.record(key, result)
}

// confirm concludes that the marker of an entry's first transaction is written. A later one is checked next.
func (c *markerCheck) confirm(key partition) {
	next, hasNext := c.entries[key].next()
	if !hasNext {
		c.forget(key)
		return
	}
	c.update(key, func(e *expected) { *e, _ = e.next() })
	c.entries[key] = next
	c.revealed = append(c.revealed, key)
}

// forget concludes the check of an entry by removing it from the ledger, with its later transactions.
func (c *markerCheck) forget(key partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.markers.byKey[key].serial == c.entries[key].serial {
		delete(c.markers.byKey, key)
	}
	delete(c.entries, key)
}

// fail records that a request to a broker has failed, and has left the entries of keys unchecked.
func (c *markerCheck) fail(node int32, err error, keys ...partition) {
	c.failures = append(c.failures, failedQuery{err, node, keys})
}

// applyFailures gives up the entries whose check a broker rejects or ignores, since their writes would wait
// forever. The others stay for the next check.
func (c *markerCheck) applyFailures(ctx context.Context) error {
	var silent *failedQuery // the first request that got no response from a broker that works
	for i, f := range c.failures {
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(f.err, kgo.ErrClientClosed):
			return f.err
		case isFinal(f.err):
			c.giveUp(f.err, f.keys)
		case silent == nil && !coordinator.IsKafkaErr(f.err) && c.responds(ctx, f.node):
			silent = &c.failures[i]
		}
	}
	isIgnored := c.repair.silence.recordCheck(silent != nil)
	if isIgnored {
		c.giveUp(silent.err, silent.keys)
	}
	return nil
}

// giveUp forgets markers that cannot be checked, unless an earlier check has found them lost.
func (c *markerCheck) giveUp(err error, keys []partition) {
	keys = slices.DeleteFunc(keys, func(key partition) bool { return c.entries[key].loss >= lossPossible })
	for _, key := range keys {
		c.forget(key)
	}
	if len(keys) > 0 {
		c.warnUnchecked(err, "in", keys[0].String(), "others", len(keys)-1)
	}
}

// forgetUnchecked forgets all markers that no check has found lost.
func (c *markerCheck) forgetUnchecked() {
	for key, e := range c.entries {
		if e.loss < lossPossible {
			c.forget(key)
		}
	}
}
