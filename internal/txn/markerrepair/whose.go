package markerrepair

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// recordLead is how much older than its transaction a record's timestamp may be. A client sets it when it
// buffers the record, and the transaction starts when its first request reaches the coordinator.
const recordLead = 500 * time.Millisecond

// applyProducer concludes the check of key after the leader has reported p, an open transaction of the entry's producer
// ID. in is the partition that has it: key itself, or for a group a partition of __consumer_offsets. If the marker is
// lost, applyProducer writes it, provided that its outcome is known and that it would decide no other transaction.
func (c *markerCheck) applyProducer(ctx context.Context, key, in partition, leader int32, p transport.Producer) error {
	if err := c.describeOnce(ctx); err != nil {
		return err
	}
	e := c.entries[key]
	now := c.st.Identity()
	isCurrent := now == identity{ID: p.ProducerID, Epoch: int16(p.ProducerEpoch)}
	if isCurrent {
		// The owner may have begun a transaction since the coordinator was queried, and p would be that one.
		st, err := c.describe(ctx)
		if err != nil {
			return err
		}
		hasChanged := st.State != c.st.State || st.StartTimestamp != c.st.StartTimestamp || st.ProducerEpoch != now.Epoch
		if hasChanged {
			c.record(key, lossUndecided)
			return nil
		}
		c.st = st
	}
	// Before TV2, the open transaction has the epoch of earlier ones. It can be in a group's partition
	// without having touched the group, because groups share partitions.
	mayBeHere := e.touched || c.st.Lists(in.Topic, in.Index)
	isLive := isCurrent && c.st.IsOngoing() && mayBeHere // p may be the transaction that is ongoing now
	txn, isEnded := c.transactionOf(e, p, key.IsGroup(), isLive)
	if !isEnded {
		c.confirm(key)
		return nil
	}
	trustsEpoch := e.inherited && txn.tv2 && txn.verdict != Unknown // only its epoch links p's transaction to the verdict
	if trustsEpoch && !key.IsGroup() {
		at := transport.Position{Topic: key.Topic, Partition: key.Index, Offset: p.CurrentTxnStartOffset}
		first, err := c.w.tc.BatchAt(ctx, leader, at)
		if !isFinal(err) {
			return err
		}
		// Under TV2, each transaction has an epoch of its own, and so begins at sequence number 0.
		beginsEpoch := first.FirstSequence == 0 && first.ProducerEpoch == txn.ident.Epoch
		if err == nil && first.ProducerID == p.ProducerID && !beginsEpoch {
			txn.verdict = Unknown
		}
	}
	// Before TV2, the marker would also decide what the open transaction writes meanwhile, or has
	// written. A commit's last sequence number rules out the latter.
	endsWithCommit := !key.IsGroup() && txn.verdict == Committed && p.LastSequence == e.lastSeq
	isHeldBack := key == c.writeTarget // the write that has caused the check waits for it
	isUnwritten := endsWithCommit && isHeldBack
	mayBeWritten := e.touched || isLive
	sharesEpoch := !txn.tv2 && mayBeWritten && !isUnwritten
	// A later epoch has written behind the transaction, and the leader takes both for one.
	isJoined := int16(p.ProducerEpoch) > txn.ident.Epoch
	// A predecessor that is not fenced may begin another transaction with that epoch at any time.
	isUnfenced := e.inherited && isCurrent
	decidesAnother := sharesEpoch || isJoined || isUnfenced
	if txn.verdict != Unknown && !decidesAnother {
		isWritten := c.writeMarker(ctx, in, leader, p, txn)
		if isWritten {
			c.report(key, leader, txn, lossCertain, e.inherited)
			c.confirm(key)
			return nil
		}
	}
	c.recordLoss(key, txn, lossCertain)
	return nil
}

// transactionOf returns the ended transaction that p has open, or false if p's may be a later one. Its verdict
// is Unknown unless the coordinator or this ledger has that very transaction's.
func (c *markerCheck) transactionOf(e expected, p transport.Producer, isGroup, isLive bool) (ended, bool) {
	if e.inherited {
		return c.inheritedTransaction(e, p, isLive)
	}
	epoch := int16(p.ProducerEpoch)
	// The sequence number is compared if the session has seen its writes, and no unacknowledged one can have raised it.
	// After one, the session bumps the epoch, so the open transaction would have another.
	hasSequence := !e.tv2 && !isGroup && e.lastSeq >= 0
	hasNoStrayWrite := e.verdict == Committed || isLive
	hasLaterWrites := hasSequence && hasNoStrayWrite && p.LastSequence != e.lastSeq
	// The epoch identifies a transaction under TV2. Before TV2, a commit's last sequence number does, if it is known.
	mayBeIdentified := e.tv2 || (!isGroup && e.verdict == Committed)
	switch {
	case e.record.begins(p.CurrentTxnStartOffset):
		if epoch > e.ident.Epoch && e.laterHasEpoch(epoch) { // one marker will decide both
			e.verdict = e.unverifiedVerdict()
		}
		return e.ended, true
	case e.record.precedes(p.CurrentTxnStartOffset), epoch > e.ident.Epoch, hasLaterWrites:
		return ended{}, false
	case isLive && isGroup && p.LastTimestamp >= c.st.StartTimestamp:
		return ended{}, false
	case epoch < e.ident.Epoch && (e.tv2 || !e.listed):
		e.verdict = Unknown // an even earlier transaction
	case !mayBeIdentified && e.laterHasEpoch(epoch):
		e.verdict = e.unverifiedVerdict()
	}
	e.ident.Epoch = epoch
	return e.ended, true
}

// laterHasEpoch reports whether one of the entry's later transactions has the producer epoch.
func (e expected) laterHasEpoch(epoch int16) bool {
	return slices.ContainsFunc(e.later, func(later expected) bool { return later.ident.Epoch == epoch })
}

// inheritedTransaction is transactionOf for a predecessor's marker.
//
// The request's version decides whether EndTxn bumps the epoch, and the coordinator does not say which it was.
// Suppose that it shows a commit at epoch 5, and a transaction of epoch 4 is open. A TV2 client has committed
// that one. But an older client may have aborted it, restarted, and committed another at epoch 5. Only the
// time tells them apart: in that case the open transaction's records are older than the committed one.
func (c *markerCheck) inheritedTransaction(e expected, p transport.Producer, isLive bool) (ended, bool) {
	c.mu.Lock()
	tookOver := c.owner.held != coordinator.NoIdentity
	exclusive := c.exclusive
	c.mu.Unlock()
	epoch := int16(p.ProducerEpoch)
	isRecent := p.LastTimestamp >= e.start-recordLead.Milliseconds()
	hasDescribedEpoch := epoch == e.from.now.Epoch && epoch > e.ident.Epoch // and not the one before, as TV2 implies
	hasNoUnknownOwner := tookOver || epoch == c.st.ProducerEpoch
	// Before TV2, only a coordinator's abort bumps the epoch, and by one.
	isListedAbort := e.listed && e.verdict == Aborted
	abortExplainsEpoch := !e.tv2 && isListedAbort && epoch+1 >= e.ident.Epoch
	switch {
	case isLive, epoch != e.ident.Epoch && e.laterHasEpoch(epoch):
		return ended{}, false
	case e.tv2 && hasDescribedEpoch && hasNoUnknownOwner:
		e.tv2 = false // its end has not bumped the epoch
		e.verdict = e.unverifiedVerdict()
	case epoch > e.ident.Epoch:
		return ended{}, false
	case epoch < e.ident.Epoch && !abortExplainsEpoch:
		e.verdict = Unknown // an even earlier transaction
	case !e.tv2:
		e.verdict = e.unverifiedVerdict() // the epoch does not identify the transaction
	case !exclusive && !e.listed && !isRecent:
		e.verdict = Unknown
	}
	e.ident.Epoch = epoch
	return e.ended, true
}

// unverifiedVerdict returns the outcome of whichever transaction of the ID is open in the partition.
//
// A predecessor's last abort says nothing about partitions that the coordinator has not listed. It may
// have committed, lost that marker, and then aborted the next transaction because of the same outage.
func (e expected) unverifiedVerdict() Verdict {
	// If the group lacks the offsets that e has committed, e is open, whatever has followed it.
	mayBeLater := e.found.offsets != offsetsBehind && slices.ContainsFunc(e.later, func(later expected) bool {
		hasBeenHere := !later.inherited || later.listed // for the others, see predecessor.contradicts
		return hasBeenHere && later.verdict != e.verdict
	})
	mayBeEarlier := e.isPresumed() && e.verdict != Committed
	if mayBeLater || mayBeEarlier {
		return Unknown
	}
	return e.verdict
}

// applyBlocked concludes the check of key when some transaction stays open there, and the ACLs do not show whose. It
// records a possible loss if the outcome is safe to repeat. Otherwise it logs the case and removes the entry.
func (c *markerCheck) applyBlocked(key partition) {
	e := c.entries[key]
	c.mu.Lock()
	// Another client's last commit may have been anywhere, and the open transaction one that it aborted.
	mayBeElsewhere := e.isPresumed() && !c.exclusive
	mayBePredecessors := !e.found.offsets.lacksAny() && c.takeover.previous.contradicts(e.ended, key)
	c.mu.Unlock()
	e.verdict = e.unverifiedVerdict()
	if e.verdict != Unknown && !mayBeElsewhere && !mayBePredecessors {
		c.recordLoss(key, e.ended, lossPossible)
		return
	}
	level := kgo.LogLevelWarn
	if key.IsGroup() && (e.inherited || e.touched) {
		level = kgo.LogLevelInfo // a group has no leader epoch that would point to an outage
	}
	c.w.tc.Logger().Log(level, `a transaction stays open, and the ACLs do not show whose; run "ktxn hanging" to see whether Kafka has lost its marker`,
		"transactional_id", c.id, "producer_id", e.ident.ID, "in", key.String())
	c.forget(key)
}

// verdictOf returns the outcome of the last transaction that st describes.
func verdictOf(st txnState) Verdict {
	switch {
	case st.IsCommit():
		return Committed
	case st.IsAbort():
		return Aborted
	}
	return Unknown
}

// observe learns outcomes from a description of the ID.
func (l *ledger) observe(st txnState) {
	if verdictOf(st) == Unknown {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.takeover.previous != nil {
		l.takeover.previous.learn(st)
	}
	for key, e := range l.markers.byKey {
		hasLearned := e.learnAll(st)
		if hasLearned {
			e.since = time.Now()
			l.markers.byKey[key] = e
		}
	}
}

// learnAll calls learn for each transaction of the entry, and reports whether one of them took its verdict from st.
func (e *expected) learnAll(st txnState) bool {
	hasLearned := e.learn(st)
	e.later = slices.Clone(e.later)
	for i := range e.later {
		hasLearned = e.later[i].learn(st) || hasLearned
	}
	return hasLearned
}

// learn takes the verdict from st if that describes the transaction, and reports whether it did.
func (e *ended) learn(st txnState) bool {
	if e.verdict != Unknown || !e.isDescribedBy(st) {
		return false
	}
	e.verdict = verdictOf(st)
	return true
}

// isDescribedBy reports whether the coordinator's state is that of this transaction, and not of a later one.
func (e *ended) isDescribedBy(st txnState) bool {
	switch now := st.Identity(); {
	case e.start != 0: // only that tells apart the transactions of a client that keeps its epoch
		return e.start == st.StartTimestamp && (now == e.ident || e.ident.LeadsTo(now))
	case e.tv2:
		return e.ident.LeadsTo(now)
	default:
		return e.isInDoubt && now == e.ident
	}
}
