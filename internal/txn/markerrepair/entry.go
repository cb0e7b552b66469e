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
	ident   identity // in its records
	verdict Verdict  // Committed, Aborted or Unknown
	tv2     bool
	start   int64 // according to the coordinator; 0: unknown

	isInDoubt bool // its session has not learned its outcome, and so begins no other at that epoch
	isUntimed bool // the coordinator may have aborted it long before the session found out, or may yet do so
}

// touch is a partition or group that a transaction may have written to.
type touch struct {
	leaderEpoch int32   // at most that of the write; -1: unknown
	disruptions uint64  // the client's count before the write
	record      record  // for a partition
	offsets     Offsets // for a group
}

// record is the first record that a leader is known to have accepted from a transaction.
//
// Later ones say nothing about the marker: a leader that has lost it accepts the rest of the transaction even after
// the coordinator has aborted that.
type record struct {
	offset  int64 // -1: none is known
	batches int   // how many the leader had accepted by then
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

// expected is a marker that has not been confirmed yet.
type expected struct {
	ended
	touch
	serial  uint64 // changes with the entry, so that a check does not apply an outdated result
	since   time.Time
	lastSeq int32

	// later holds the later transactions that may have written here, oldest first. Each takes over the entry
	// when the marker before it is confirmed. The slice is never modified.
	later []expected

	from *predecessor // whose last transaction this is; set whenever it is inherited

	inherited bool // from a previous owner, which may never have written here
	listed    bool // the coordinator has listed the partition for the previous owner, or for the empty transaction
	touched   bool // the open transaction may be writing here
	wanted    bool // a transaction has failed because it could not write here
	rewritten bool // by an empty transaction
	isDormant bool // the watcher has stopped polling for it: see settle
	warned    bool

	loss  loss // the result of the last check
	found lossDetail
	// deferredAt is one more than the count of disruptions when Begin last left the entry to the watcher, or 0.
	deferredAt uint64
}

// lossDetail is what a check has learned about a marker that may be lost.
type lossDetail struct {
	leaderEpoch int32  // for the marker that replaces it
	disruptions uint64 // likewise
	isShort     bool   // the partition has a replica out of sync
	offsets     offsetsMatch
}

// offsetsMatch is how a group's offsets compare with those that the transaction has committed.
type offsetsMatch uint8

const (
	offsetsInconclusive offsetsMatch = iota // they were not compared, or neither case below holds
	offsetsApplied                          // the group has the transaction's offsets
	offsetsBehind                           // the group has only earlier offsets
)

// loss is what is known about the loss of an expected marker.
type loss uint8

const (
	lossUnchecked loss = iota
	lossUndecided      // the coordinator is still writing markers, or there is no leader
	lossPossible       // some old transaction stays open there, and the ACLs do not show whose
	lossCertain
)

// some reports whether the marker of some transaction of the entry satisfies holds.
func (e expected) some(holds func(expected) bool) bool {
	return holds(e) || slices.ContainsFunc(e.later, holds)
}

// maxLater bounds expected.later. Only a takeover, or a write that gets no response, adds to it.
const maxLater = 3

// followedBy returns e with a later transaction, which replaces the last one if there are too many.
func (e expected) followedBy(next expected) expected {
	e.later = append(slices.Clone(e.later[:min(len(e.later), maxLater-1)]), next)
	e.since, e.deferredAt, e.isDormant = next.since, 0, false
	return e
}

// next returns the entry that remains once the marker of e's own transaction is confirmed, if any.
func (e expected) next() (expected, bool) {
	if len(e.later) == 0 {
		return expected{}, false
	}
	next := e.later[0]
	next.later, next.serial, next.since, next.touched = e.later[1:], e.serial, e.since, e.touched
	return next, true
}

// isPresumed reports whether nothing shows that the transaction has written here: it is a previous owner's, and
// the coordinator has not listed the partition.
func (e expected) isPresumed() bool { return e.inherited && !e.listed }

// isSuspect reports whether the entry must be checked, given the client's count of disruptions.
func (e expected) isSuspect(disruptions uint64) bool {
	return e.loss != lossUnchecked || e.disruptions != disruptions || e.some(expected.wasUnwatched)
}

// wasUnwatched reports whether the transaction has ended at a time when this netclient may have sent nothing,
// so that an outage would have caused no disruption.
func (e expected) wasUnwatched() bool { return (e.inherited || e.isUntimed) && !e.rewritten }
