package markerrepair

import (
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// Short names for the types that most files use.
type (
	identity  = coordinator.Identity
	partition = coordinator.Partition
	txnState  = coordinator.Description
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
	open      openTxn
	markers   map[partition]expected
	groups    []partition // the keys of markers that are groups, and some that were
	serial    uint64
	previous  *predecessor
	visited   []partition // the topics, partitions and groups that were checked for previous, sorted
	orphan    bool        // a loop's ID, which may be initialized for a repair if it has no session
	exclusive bool        // a loop's or relay's ID, which no other client uses
	watched   bool
	checking  bool // a write must wait for the check, which may send WriteTxnMarkers

	mayTimeOut   bool   // no EndTxn of a session has ended its last transaction
	completeUpTo uint64 // the serial of the last entry whose transaction is known to be complete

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
	e.serial, l.hasLosses = l.serial, l.hasLosses || e.isSuspect(l.calmAt)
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
