package markerrepair

import (
	"slices"
	"time"
)

// Verdict is how a transaction ended.
type Verdict uint8

// The verdicts, which mean the same as txnsession's.
const (
	Unknown Verdict = iota
	Open
	Committed
	Aborted
	Nothing
)

func (v Verdict) name() string {
	return [...]string{"unknown", "open", "committed", "aborted", "nothing"}[v]
}

// ended is a transaction that is over for its session.
type ended struct {
	ident   identity // the producer ID and epoch in the transaction's records
	verdict Verdict  // Committed, Aborted or Unknown
	tv2     bool     // the transaction ran under TV2, so its end has bumped the epoch
	start   int64    // the start time in milliseconds according to the coordinator, or 0 if unknown

	// isInDoubt is set if the session has not learned the outcome. The session then begins no other transaction at
	// that epoch.
	isInDoubt bool
	// isUntimed is set if the coordinator may have aborted the transaction long before the session found out, or
	// may yet do so.
	isUntimed bool
}

// touch describes a transaction's writes to one partition or group, from the time when the first is admitted.
type touch struct {
	leaderEpoch int32   // the cached leader epoch before the first write, which may lag; -1 if unknown
	disruptions uint64  // the netclient's count of disruptions before the first write
	record      record  // the transaction's first record in a partition
	offsets     Offsets // the offsets that the transaction has sent to a group
}

// record is the first record that a leader is known to have accepted from a transaction.
//
// Later ones say nothing about the marker: a leader that has lost it accepts the rest of the transaction even after
// the coordinator has aborted that.
type record struct {
	offset  int64 // -1 if no record is known
	batches int   // how many batches the leader had accepted when the offset became known
}

var noRecord = record{offset: -1}

func (r record) isKnown() bool { return r.offset >= 0 }

// begins reports whether the open transaction that starts at offset is the record's.
func (r record) begins(offset int64) bool { return r.isKnown() && r.offset == offset }

// precedes reports whether the record's transaction has ended, given that no open one starts before offset.
func (r record) precedes(offset int64) bool { return r.isKnown() && r.offset < offset }

// beganAfter reports whether the record's transaction has written nothing below offset. A participant need not
// report every batch, so the record must be from the first.
func (r record) beganAfter(offset int64) bool {
	return r.isKnown() && r.batches <= 1 && r.offset >= offset
}

// expected is an entry of a ledger: a marker in one partition or group that has not been confirmed yet. watcher.go
// lists the states of an entry.
type expected struct {
	ended // the transaction whose marker is expected
	touch // what that transaction wrote here

	// serial changes whenever putLocked stores the entry, so that a check does not apply an outdated result.
	serial uint64
	// since is when the entry's age starts: when its last transaction was entered, or an outcome became known.
	since time.Time
	// lastSeq is the last sequence number that the session had used in the partition, or -1 if it knows of none.
	// It is not set for an inherited entry.
	lastSeq int32

	// later holds the later transactions that may have written here, oldest first. Each takes over the entry
	// when the marker before it is confirmed. The slice is never modified.
	later []expected

	// from is the predecessor whose last transaction this is, if any. It is always set for an inherited entry.
	from *predecessor

	inherited bool // the transaction is a previous owner's, and may never have written here
	listed    bool // the coordinator has listed the partition for the previous owner, or for the empty transaction
	touched   bool // the open transaction may be writing here
	wanted    bool // a transaction has failed because it could not write here
	rewritten bool // an empty transaction has repeated the marker, and the entry now expects the repetition
	isDormant bool // the watcher has stopped polling for the marker: see settle
	warned    bool // warnOfLosses has logged the loss

	loss  loss       // the result of the last check
	found lossDetail // what that check has learned
	// deferredAt is one more than the count of disruptions when Begin last left the entry to the watcher, or 0.
	// Begin does not check again for the entry's sake until the count changes.
	deferredAt uint64
}

// lossDetail is what a check has learned about a marker that may be lost.
type lossDetail struct {
	// leaderEpoch and disruptions are the values at the time of the check. If an empty transaction repeats the
	// marker, they replace those in the entry's touch.
	leaderEpoch int32
	disruptions uint64

	lacksReplica bool         // the partition has a replica out of sync
	offsets      offsetsMatch // how a group's offsets compare with the transaction's
}

// offsetsMatch is how a group's offsets compare with those that the transaction has committed.
type offsetsMatch uint8

const (
	offsetsInconclusive offsetsMatch = iota // they were not compared, or no case below holds
	offsetsApplied                          // the group has the transaction's offsets
	offsetsBehind                           // the group has only earlier offsets
	offsetsMixed                            // the group has both earlier and later offsets
)

// lacksAny reports whether the group is behind the transaction in at least one partition.
func (m offsetsMatch) lacksAny() bool { return m == offsetsBehind || m == offsetsMixed }

// loss is what is known about the loss of an expected marker.
type loss uint8

const (
	lossUnchecked loss = iota // no check has reached a result
	lossUndecided             // the coordinator is still writing markers, or there is no leader
	lossPossible              // some old transaction stays open there, and the ACLs do not show whose
	lossCertain               // the ended transaction is still open there
)

// some reports whether holds is true for the entry's first transaction or for a later one.
func (e expected) some(holds func(expected) bool) bool {
	return holds(e) || slices.ContainsFunc(e.later, holds)
}

// maxLater bounds expected.later. Only a takeover, or a write that gets no response, adds to it.
const maxLater = 3

// followedBy returns e with a later transaction, which replaces the last one if there are too many.
func (e expected) followedBy(next expected) expected {
	e.later = append(slices.Clone(e.later[:min(len(e.later), maxLater-1)]), next)
	e.since = next.since
	e.deferredAt = 0
	e.isDormant = false
	return e
}

// next returns the entry that remains once the marker of e's own transaction is confirmed, if any.
func (e expected) next() (expected, bool) {
	if len(e.later) == 0 {
		return expected{}, false
	}
	next := e.later[0]
	next.later = e.later[1:]
	next.serial = e.serial
	next.since = e.since
	next.touched = e.touched
	return next, true
}

// isPresumed reports whether nothing shows that the transaction has written here: it is a previous owner's, and
// the coordinator has not listed the partition.
func (e expected) isPresumed() bool { return e.inherited && !e.listed }

// isSuspect reports whether the entry must be checked, given the netclient's count of disruptions. It must if a check
// has left its marker in doubt, if there was a disruption since the write, or if an outage could have gone unnoticed.
func (e expected) isSuspect(disruptions uint64) bool {
	return e.loss != lossUnchecked || e.disruptions != disruptions || e.some(expected.wasUnwatched)
}

// staysDormant reports whether the entry is dormant, and nothing has made it suspect since.
func (e expected) staysDormant(disruptions uint64) bool {
	return e.isDormant && !e.isSuspect(disruptions)
}

// wasUnwatched reports whether the transaction has ended at a time when this netclient may have sent nothing,
// so that an outage would have caused no disruption.
func (e expected) wasUnwatched() bool { return (e.inherited || e.isUntimed) && !e.rewritten }
