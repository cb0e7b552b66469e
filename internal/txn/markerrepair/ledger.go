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
	id string // the transactional ID
	w  *watcher

	// turn is a lock that is held during checks and repairs. It is acquired after the session's slot, and guards
	// unfinished, mustBump and silence.
	turn chan struct{}
	// unfinished is the empty transaction that may be open at the coordinator, or nil.
	unfinished *emptyTxn
	// repairing is set while an empty transaction is running or unfinished.
	repairing atomic.Bool
	// mustBump is set if a WriteTxnMarkers got no response before TV2. Until the epoch is bumped, the delayed request
	// could decide the next transaction.
	mustBump bool
	// silence counts the checks that a working broker has ignored.
	silence silence

	// mu guards what follows, and Txn's unexported fields. It is acquired after the session's mutex.
	mu sync.Mutex
	// owner is the handle of the session that was attached last: see Handle.Open and repairOrphan.
	owner weak.Pointer[Handle]
	// held is the latest identity that a session of this netclient has had. inherit resets it to NoIdentity.
	held identity
	// open is the transaction that the owner believes open.
	open openTxn
	// markers holds the entries, by partition or group.
	markers map[partition]expected
	// groups lists the keys of markers that are groups. It may also have groups whose entries are gone.
	groups []partition
	// serial is the serial of the entry that was stored last.
	serial uint64
	// previous is the last transaction of the ID's previous owner, or nil.
	previous *predecessor
	// visited lists, in sorted order, the topics, partitions and groups in which visitLocked has entered the
	// markers of previous.
	visited []partition

	isLoopID  bool // the ID is a loop's, so the watcher may take it over for a repair if it has no session
	exclusive bool // the ID is a loop's or a relay's, so no other client uses it
	watched   bool // the ledger is in watcher.ledgers
	checking  bool // a check is running; writes wait for it, because it may send WriteTxnMarkers

	// mayTimeOut is set if no EndTxn of a session is known to have ended the ID's last transaction.
	mayTimeOut bool
	// completeUpTo is the serial of the last entry whose transaction is known to be complete.
	completeUpTo uint64

	// mayHaveSuspects and noSuspectsAt let hasSuspects skip its scan. noSuspectsAt is the count of disruptions at
	// which the last scan found nothing, and mayHaveSuspects is set if an entry may have become suspect since.
	mayHaveSuspects bool
	noSuspectsAt    uint64
}

var (
	touchMaps    coordinator.PartitionMaps[touch]
	expectedMaps coordinator.PartitionMaps[expected]
)

// takeTurn waits for the ledger's turn. It fails only if ctx is done.
func (l *ledger) takeTurn(ctx context.Context) error {
	select {
	case l.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (l *ledger) releaseTurn() { <-l.turn }

// putLocked stores an entry with a new serial, and makes sure that the watcher has the ledger.
func (l *ledger) putLocked(key partition, e expected) {
	l.serial++
	e.serial = l.serial
	if e.isSuspect(l.noSuspectsAt) {
		l.mayHaveSuspects = true
	}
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
	l.groups = slices.DeleteFunc(l.groups, func(group partition) bool {
		_, has := l.markers[group]
		return !has || group == key
	})
	l.groups = append(l.groups, key)
}
