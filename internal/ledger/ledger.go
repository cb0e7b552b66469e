package ledger

import (
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/ktxn/ktxn/internal/coordinator"
)

// Short names for the types that most files use.
type (
	identity  = coordinator.Identity
	partition = coordinator.Partition
	txnState  = coordinator.Description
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
}

// touch is a partition or group that a transaction may have written to.
type touch struct {
	leaderEpoch int32   // at most that of the write; -1: unknown
	disruptions uint64  // the client's count before the write
	records     span    // for a partition
	offsets     Offsets // for a group
}

// span holds the offsets of a transaction's first and last acknowledged batch in a partition.
type span struct{ first, last int64 }

var noRecords = span{-1, -1}

// begins reports whether the open transaction that starts at offset is the span's.
func (s span) begins(offset int64) bool { return s != noRecords && s.first == offset }

// expected is a marker that has not been confirmed yet.
type expected struct {
	ended
	touch
	serial  uint64 // changes with the entry, so that a check does not apply an outdated result
	since   time.Time
	lastSeq int32

	// later is a later transaction that may have written here, and whose own marker may be the
	// missing one. Its verdict is Nothing if there is none.
	later ended

	inherited bool // from a previous owner, which may never have written here
	listed    bool // inherited, and the coordinator has listed the partition
	touched   bool // the open transaction may be writing here
	wanted    bool // a transaction has failed because it could not write here
	rewritten bool // by an empty transaction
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
	isApplied   bool   // the group has the offsets that the transaction has committed
}

// loss is what is known about the loss of an expected marker.
type loss uint8

const (
	lossUnchecked loss = iota
	lossUndecided      // the coordinator is still writing markers, or there is no leader
	lossPossible       // some old transaction stays open there, and the ACLs do not show whose
	lossCertain
)

// ledger holds the expected markers of a transactional ID. It belongs to the netclient, so it
// passes from a session to the one that replaces it.
type ledger struct {
	id string
	w  *watcher

	// turn is held during checks and repairs. It is acquired after the session's slot.
	turn       chan struct{}
	unfinished *emptyTxn   // guarded by turn
	repairing  atomic.Bool // an empty transaction is running or unfinished
	mustBump   bool        // guarded by turn: a delayed WriteTxnMarkers could decide the next transaction
	silence    silence     // guarded by turn

	mu        sync.Mutex           // guards what follows, and Txn's unexported fields; acquired after the session's mutex
	owner     weak.Pointer[Handle] // of the last session to initialize
	held      identity             // the latest that a session of this netclient has had
	markers   map[partition]expected
	groups    []partition // the keys of markers that are groups, and some that were
	serial    uint64
	previous  *predecessor
	visited   []partition // the topics (as partition 0) and groups that were checked for previous, sorted
	orphan    bool        // a loop's ID, which may be initialized for a repair if it has no session
	exclusive bool        // a loop's or relay's ID, which no other client uses
	watched   bool
	checking  bool // a write must wait for the check, which may send WriteTxnMarkers

	hasLosses bool   // some entry may be lost or undecided
	calmAt    uint64 // the count of disruptions at which no entry was suspect
}

var (
	touchMaps    coordinator.PartitionMaps[touch]
	expectedMaps coordinator.PartitionMaps[expected]
)

func (l *ledger) take(ctx context.Context) error {
	select {
	case l.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (l *ledger) release() { <-l.turn }

func (l *ledger) putLocked(key partition, e expected) {
	l.serial++
	e.serial, l.hasLosses = l.serial, l.hasLosses || e.loss != lossUnchecked || e.disruptions != l.calmAt || e.inherited
	expectedMaps.Set(&l.markers, key, e)
	if key.IsGroup() {
		l.indexGroupLocked(key)
	}
	l.watchLocked()
}

func (l *ledger) watchLocked() {
	if !l.watched {
		l.watched = true
		l.w.add(l)
	}
}

// isSuspect reports whether the marker must be checked, given the client's count of disruptions.
func (e expected) isSuspect(disruptions uint64) bool {
	return e.loss != lossUnchecked || e.disruptions != disruptions || e.inherited && !e.rewritten
}

// sharesMarker reports whether one marker may decide both keys. A marker in __consumer_offsets decides
// the producer's offsets in all groups of that partition, and the documented ACLs do not show which
// those are. A write to one group therefore waits for the checks of all groups.
func sharesMarker(p, other partition) bool {
	return p == other || p.IsGroup() && other.IsGroup()
}

// decidedWithLocked yields the entries that a write to key may decide.
func (l *ledger) decidedWithLocked(key partition) iter.Seq2[partition, expected] {
	return func(yield func(partition, expected) bool) {
		if !key.IsGroup() {
			if e, has := l.markers[key]; has {
				yield(key, e)
			}
			return
		}
		for _, group := range l.groups {
			if e, has := l.markers[group]; has && !yield(group, e) {
				return
			}
		}
	}
}

// indexGroupLocked adds key to l.groups, and drops the groups that have no entry.
func (l *ledger) indexGroupLocked(key partition) {
	l.groups = append(slices.DeleteFunc(l.groups, func(group partition) bool {
		_, has := l.markers[group]
		return !has || group == key
	}), key)
}
