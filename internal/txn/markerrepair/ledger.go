package markerrepair

import (
	"context"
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

// ledger remembers the markers that Kafka should have written for one transactional ID, until each is confirmed or
// repaired. It belongs to the netclient, so it passes from a session to the one that replaces it.
//
// It has two locks, because a check or repair waits for brokers, and the ID's writes must be recorded meanwhile:
//
//   - turn lets one check or repair run at a time, and is held across its requests. A session acquires it after its
//     own slot.
//   - mu is never held across a request. It is acquired after turn and after the session's mutex.
type ledger struct {
	// These fields need no lock.

	id        string      // the transactional ID
	w         *watcher    // the netclient's watcher, which checks the ledger in the background
	repairing atomic.Bool // an empty transaction is running or unfinished

	// turn guards repair. It is a channel, so that takeTurn can stop waiting when its context is done.
	turn   chan struct{}
	repair repairState

	// mu guards the remaining fields, and the unexported fields of each Txn of the ID.
	mu       sync.Mutex
	markers  markerTable // the markers that are not confirmed yet
	owner    ownerState  // the session of this netclient that has the ID
	takeover takeover    // what the ID's previous owner may have left open

	isLoopID  bool // the ID is a loop's, so the watcher may take it over for a repair if it has no session
	exclusive bool // the ID is a loop's or a relay's, so no other client uses it
	watched   bool // the ledger is in watcher.ledgers
	checking  bool // a check is running; writes wait for it, because it may send WriteTxnMarkers
}

// repairState is what one check or repair of an ID leaves for the next.
type repairState struct {
	// unfinished is the empty transaction that may still be open at the coordinator, or nil.
	unfinished *emptyTxn
	// mustBump is set if a WriteTxnMarkers got no response before TV2. Until the epoch is bumped, the delayed request
	// could decide the next transaction.
	mustBump bool
	// silence counts the checks that a working broker has ignored.
	silence silence
}

// ownerState describes the session that was attached to the ledger last: see Handle.Open and repairOrphan. A session
// that replaces it learns from this state where the old session has written, and whether another client has had the ID since.
type ownerState struct {
	// handle points to the session weakly, so that a session that is dropped without Close can be collected.
	handle weak.Pointer[Handle]
	// held is the latest producer ID and epoch that a session of this netclient has had. It is NoIdentity from the
	// time when a takeover records the ID's last transaction until the new session gets its own identity.
	held identity
	// open is the transaction that the session believes open.
	open openTxn
	// mayTimeOut is set if no EndTxn of a session is known to have ended the ID's last transaction, so that the
	// coordinator may have aborted it after its timeout.
	mayTimeOut bool
}

// is reports whether h is the handle of the owner, and not of a session that has been replaced.
func (o *ownerState) is(h *Handle) bool { return o.handle.Value() == h }

// takeover is the search for the markers that the ID's previous owner may have lost.
//
// The coordinator says how that owner's last transaction ended, but not where it wrote once it is complete. So when
// the ID first writes to a topic or group, the ledger assumes that the transaction wrote there too, and expects its markers.
type takeover struct {
	// previous is the previous owner's last transaction, or nil if there is nothing to search for.
	previous *predecessor
	// visited holds the places where the ledger has already made that assumption, so that it makes it only once.
	visited visitedSet
}

var touchMaps coordinator.PartitionMaps[touch]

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

// putLocked stores an expected marker, and has the watcher look after it.
func (l *ledger) putLocked(key partition, e expected) {
	l.markers.put(key, e)
	l.watchLocked()
}

// watchLocked includes the ledger in the watcher's rounds, unless it is included already.
func (l *ledger) watchLocked() {
	if !l.watched {
		l.watched = true
		l.w.add(l)
	}
}
