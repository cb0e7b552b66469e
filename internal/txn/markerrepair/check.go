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

// everywhere, as the key of a check, covers all expected markers.
var everywhere partition

// markerCheck is one pass over the expected markers of a ledger.
type markerCheck struct {
	*ledger
	txn      *Txn // that waits to write to key; nil if key is everywhere
	key      partition
	st       txnState
	entries  map[partition]expected // not concluded yet, as they were before st was requested
	revealed []partition            // whose entries have passed to a later transaction, which is not checked yet
	failures []failedQuery

	isDescribed bool // st is set
}

// failedQuery is a request of a check that has failed, and the entries that it has left unchecked.
type failedQuery struct {
	err  error
	node int32 // -1: none was found
	keys []partition
}

// check forgets the markers that were written, writes the missing ones if the ACLs allow, and records the
// loss of the rest. Its requests may take as long as limit; isComplete is false if one has failed. It returns
// the coordinator's state. The caller holds the turn.
func (l *ledger) check(ctx context.Context, limit time.Duration, t *Txn, key partition) (_ txnState, isComplete bool, _ error) {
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
	if !repairs || l.silence.isIgnored() {
		c.forgetUnchecked()
		return c.st, true, nil
	}
	c.run(bounded)
	return c.st, len(c.failures) == 0, c.applyFailures(ctx)
}

func (c *markerCheck) run(ctx context.Context) {
	target := transport.TxnCoordinator(c.id)
	// The coordinator comes first: until it has completed a transaction, it may yet drop a marker.
	node, err := c.w.tc.Coordinator(ctx, target)
	if err == nil && !c.precedeInitialize() {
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
		if c.applyCoordinator(key, e) && !key.IsGroup() {
			topics = append(topics, key.Topic)
		}
	}
	var metadata map[string]*transport.Topic
	disruptions := c.w.tc.Disruptions()
	if len(topics) > 0 {
		// If the coordinator has dropped a marker, its own metadata shows the outage.
		if metadata, _, err = c.w.tc.LeadersAt(ctx, target, topics...); err != nil {
			c.fail(node, err, slices.Collect(maps.Keys(c.entries))...)
			return
		}
	}
	for keys := slices.Collect(maps.Keys(c.entries)); len(keys) > 0; keys, c.revealed = c.revealed, nil {
		c.checkPartitions(ctx, keys, metadata, disruptions)
		c.checkGroups(ctx, keys)
	}
}

// precedeInitialize reports whether all entries are from before the InitProducerId of the session that is
// writing. The coordinator accepts that request only when their transactions are complete.
func (c *markerCheck) precedeInitialize() bool {
	for _, e := range c.entries {
		hasBeenWritten := e.rewritten || e.touched || len(e.later) > 0
		if !e.inherited || hasBeenWritten {
			return false
		}
	}
	return c.txn != nil && c.belongsTo(c.txn.Handle)
}

func (c *markerCheck) describeOnce(ctx context.Context) (err error) {
	if !c.isDescribed {
		c.st, err = c.describe(ctx)
		c.isDescribed = err == nil
		c.observe(c.st)
	}
	return err
}

// describe returns the zero state for an ID that the coordinator has forgotten.
func (c *markerCheck) describe(ctx context.Context) (txnState, error) {
	st, err := coordinator.Describe(ctx, c.w.tc.Lookup(), c.id)
	if errors.Is(err, kerr.TransactionalIDNotFound) {
		err = nil
	}
	return st, err
}

// applyCoordinator applies what the coordinator's state shows, and reports whether the entry needs
// a further check.
func (c *markerCheck) applyCoordinator(key partition, e expected) bool {
	now, ongoing := c.st.Identity(), c.st.IsOngoing()
	t := c.txn
	isCurrent := t != nil && now == t.Identity // the coordinator's state is that of the writer's epoch
	if isCurrent && e.touched && sharesMarker(key, c.key) {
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

// recordLoss is record for the lost marker of txn.
func (c *markerCheck) recordLoss(key partition, txn ended, result loss) {
	found := c.entries[key].found
	c.update(key, func(e *expected) {
		// A loop or relay that has just written there will do so again, and would then wait for the replicas anyway.
		writesAgain := c.exclusive && !e.isPresumed()
		found.isShort = found.isShort && !writesAgain
		e.ended, e.found, e.deferredAt = txn, found, 0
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
	c.entries[key], c.revealed = next, append(c.revealed, key)
}

// forget concludes the check of an entry by removing it from the ledger, with its later transactions.
func (c *markerCheck) forget(key partition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.markers[key].serial == c.entries[key].serial {
		delete(c.markers, key)
	}
	delete(c.entries, key)
}

func (c *markerCheck) fail(node int32, err error, keys ...partition) {
	c.failures = append(c.failures, failedQuery{err, node, keys})
}

// applyFailures gives up the entries whose check a broker rejects or ignores, since their writes would wait
// forever. The others stay for the next check.
func (c *markerCheck) applyFailures(ctx context.Context) error {
	var silent *failedQuery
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
	if c.silence.lasts(silent != nil) {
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
