package txnsession

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
	"weak"
)

// Kafka 4.3 and 4.4 can lose a transaction's marker (KAFKA-20734). The files lostmarker*.go prevent
// this sequence:
//
//  1. Transaction A writes to a partition, and Commit returns nil.
//  2. The partition has no leader when the coordinator comes to write A's marker. The coordinator drops
//     the marker and completes A anyway, so A stays open in that partition.
//  3. Transaction B of the same producer ID writes to the partition, and is aborted.
//  4. B's abort marker ends both transactions, and A's committed records are gone.
//
// With the outcomes swapped, aborted records become visible. Without a B, read_committed consumers wait
// forever. So the session has to notice step 2, and get A's marker written before step 3.
// docs/compatibility.md lists the cases in which it cannot.
//
// The session often cannot be sure that a marker is lost. One rule therefore governs the repair: repeat
// only an outcome that is known for this ID, and do nothing that could change visible data or stall the
// ID if the marker was not lost after all.
//
// # The ledger
//
// When a transaction ends, each of its partitions and groups gets an entry in the ID's ledger, with the
// outcome, the leader epoch and the offsets of its batches. The entry is removed when a check finds the
// marker written, when a later write there is accepted, or after 20 s without a disruption.
//
// The ledger is kept even on releases without the bug, where checks skip their queries. An upgrade to
// an affected release restarts the brokers, so the transaction that began before the upgrade is the one
// most likely to lose a marker.
//
// # When markers are checked
//
// Before B first writes to a partition, admit compares two numbers with those in A's entry: the
// netclient's count of disruptions, and the cached leader epoch. If neither suggests an outage, the
// write proceeds without any additional request. Otherwise it waits for a check. Begin also checks
// after a disruption, and a watcher checks the ledgers of idle sessions.
//
// Often the first sign of an outage is that B's own Produce fails. A plain retry would reach the
// restarted leader and complete step 3. The writer therefore calls Txn.Own, and thus admit, again
// before it retries a partition's first batch. Before TV2, AddPartitionsToTxn and AddOffsetsToTxn come
// first, so they check before a retry too, and keep kgo from silently repeating them on a new
// connection.
//
// # How a marker is repaired
//
// If the ACLs allow it, the check sends WriteTxnMarkers. Otherwise B fails with ErrLostMarker
// (admitChecked has the exceptions), and the next Begin runs an empty transaction that adds the
// partition and ends with A's outcome.
//
// The coordinator does not tell a restarted process where its predecessor's completed transaction
// wrote. If the session found the lost markers one topic at a time, a transaction would fail for each
// topic. So the writer announces all topics that are queued behind a check, and a loop's ID starts with
// the topics that the netclient's loops have written to. One Begin then repairs them all.
//
// # Rejected alternatives
//
//   - DescribeProducers after every transaction would cost a request per leader, and needs READ on the
//     output.
//   - An empty transaction after every broken connection would bump epochs and abort transactions on
//     clusters that have lost nothing.
//   - A successor could repeat the ID's last outcome, whatever it is. But the outage that loses A's
//     commit marker usually aborts B too, and repeating that abort would erase A's records.
//
// # Files
//
//	lostmarker.go             the ledger: which markers a transactional ID still expects
//	lostmarkerprevious.go     those of the ID's previous owner
//	lostmarkergate.go         what a session calls before it initializes, begins or writes
//	lostmarkeradd.go          the same before it retries adding a partition or group
//	lostmarkercheck.go        whether an expected marker is missing
//	lostmarkerpartitions.go   the same in a topic
//	lostmarkergroups.go       the same in a group's offsets
//	lostmarkerwhose.go        which transaction is open there, and its outcome
//	lostmarkerquery.go        the requests for that
//	lostmarkersilence.go      when to stop waiting for them
//	lostmarkerrepair.go       WriteTxnMarkers and the empty transaction
//	lostmarkerwatch.go        the same for idle sessions
//	lostmarkeradopt.go        the same for the dead members of a loop
//
// The repair also includes outages.go and affected.go in internal/transport, lostmarker.go in
// internal/claimlog, and the three files named orphans.go. It is needed only as long as the affected
// releases are supported.

// ErrLostMarker means that Kafka may have dropped the marker of an earlier transaction of the
// transactional ID, as Kafka 4.3 and 4.4 do for a partition without a leader. Writing there would
// give both transactions the same outcome, so the open one has failed ([IsAbortable]). Abort it;
// the next Begin writes the marker. If nobody knows the earlier outcome, the error says so and
// recurs until an operator writes the marker: the command "ktxn hanging" shows how. It does not occur
// on earlier releases: see [netclient.RepairLostMarkers].
//
// Each marker that is written again is logged, and reported to
// [netclient.HookRetry] as a retry of WriteTxnMarkers with this error.
var ErrLostMarker = errors.New("the marker of an earlier transaction is missing")

// groupPart is the partition number in the key for a group's offsets. Its topic is the group.
const groupPart = -1

func (p partition) isGroup() bool { return p.part == groupPart }

// place names the partition or group in a message.
func (p partition) place() string {
	if p.isGroup() {
		return fmt.Sprintf("the offsets of group %q", p.topic)
	}
	return fmt.Sprintf("partition %d of topic %q", p.part, p.topic)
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
	leaderEpoch int32     // at most that of the write; -1: unknown
	disruptions uint64    // the client's count before the write
	records     span      // for a partition
	offsets     offsetSet // for a group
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
	w  *markerWatcher

	// turn is held during checks and repairs. It is acquired after the session's slot.
	turn       chan struct{}
	unfinished *emptyTxn   // guarded by turn
	repairing  atomic.Bool // an empty transaction is running or unfinished
	mustBump   bool        // guarded by turn: a delayed WriteTxnMarkers could decide the next transaction
	silence    silence     // guarded by turn

	mu        sync.Mutex            // guards what follows, and transaction.touches; acquired after Session.mu
	session   weak.Pointer[Session] // the last to initialize
	held      identity              // the latest that a session of this netclient has had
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
	touchMaps    partitionMaps[touch]
	expectedMaps partitionMaps[expected]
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
	expectedMaps.set(&l.markers, key, e)
	if key.isGroup() {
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

// wrote records that the leader or group coordinator has accepted a write. The earlier marker
// no longer matters: it was written, or can no longer be.
func (l *ledger) wrote(key partition) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.markers, key)
}

// wroteAt records the offset of a batch that a leader has accepted.
func (t *transaction) wroteAt(key partition, offset int64) {
	l := t.ledger
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if touch, has := t.touches[key]; has {
		if touch.records == noRecords || offset < touch.records.first {
			touch.records.first = offset
		}
		touch.records.last = max(touch.records.last, offset)
		t.touches[key] = touch
	}
}

// expectMarkersLocked enters the markers of t, which has ended. s.mu is held.
func (s *Session) expectMarkersLocked(t *transaction) {
	l := t.ledger
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	replaced := l.session.Value() != s
	txn, now := ended{t.ident, t.verdict, t.tv2(), t.stored.StartMillis}, time.Now()
	for key, touch := range t.touches {
		if !replaced {
			l.setTouchedLocked(key, false)
		}
		e, earlier := l.markers[key]
		if replaced && (!earlier || e.ident.epoch > t.ident.epoch) {
			continue // the session that has taken over may have written there since
		}
		if earlier {
			e.later, e.touched, e.deferredAt = txn, false, 0
			if key.isGroup() {
				e.offsets = touch.offsets.with(e.offsets)
			}
		} else {
			e = expected{ended: txn, touch: touch, lastSeq: s.seqs[key] - 1, later: ended{verdict: Nothing}}
		}
		e.since = now
		l.putLocked(key, e)
	}
	touchMaps.free(&t.touches)
	t.touchesEnded = true
}

func (l *ledger) setTouchedLocked(key partition, touched bool) {
	for key, e := range l.decidedWithLocked(key) {
		e.touched = touched
		l.markers[key] = e
	}
}
