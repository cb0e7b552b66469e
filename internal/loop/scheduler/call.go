package scheduler

import (
	"slices"
	"time"
)

// Call is one call of the application. A call that only dead-letters its records is never started,
// and first appears in a [Commit].
type Call[R comparable] struct {
	// These are set before StartCall and never change.
	Records []R
	Began   time.Time
	// Probe means that the call only tests whether its record succeeds.
	Probe bool
	// IsEvidence means that [Search] compares failing records with the call's. It learns nothing from those
	// that the application acknowledges itself and marks with [Remove].
	IsEvidence bool
	// Repeat means that some of the records were in an earlier call.
	Repeat bool
	// Alone means that a concurrent call may join a transaction, which then has no other call.
	Alone bool
	// Failures has how often each record has failed alone or as the culprit, if it has.
	Failures map[R]int

	// These are set before the call appears in a Write, WriteAhead or Commit and never change.
	Accepted []R
	Rejected []Rejection[R]
	Notice   *Failure
	// DeadLetterOnly means that the application was not called.
	DeadLetterOnly bool
	// LastDelivery means that a share group will not deliver the records again, locked or not.
	LastDelivery bool

	// Slot belongs to whoever carries out the actions, to find its own state for the call. It starts as 0.
	Slot int32

	seq              uint64 // the seq at which it was created
	state            callState
	records          []*Record[R] // its buffered records; once it is processed, only the accepted and rejected ones
	bytes            int64        // the size of its input
	output           int64        // the size of the output that it holds
	ownBytes         int64        // Config.CallBytes once it is processed, and 0 before
	wanted           int64        // the bytes of its last request for room; 0 if it has made none
	isRotation       bool         // it serves a backlog, or the partition that has waited longest: see turns.rotate
	isShort          bool         // it has left out a backlog in order to be quick: see turns.leavesOutBacklog
	wasBatched       bool         // its records have waited for BatchWait
	tag              *retry[R]    // only calls with the same tag share a transaction; nil for an ordinary call
	written          bool         // the open transaction has some of its output
	counted          bool         // its success has been recorded: see succeeded
	hasSpare         bool         // its record is one of the [spares]
	repeatsCommitted bool         // it is a probe with a record that is committed already: see [repeats]

	// These are the memory of Records and records if the call has one record, as every concurrent call does.
	oneValue  [1]R
	oneRecord [1]*Record[R]

	hasTableWrites bool // it is processed, and no transaction has taken the values that it has written

	roomWait     roomWait
	skipped      map[R]bool // the accepted records that have [Mark.Skipped]
	peekedOffset int64      // if it probes a peeked record, the offset of that record
	peekedBehind R          // if it probes a peeked record, the Behind of the [Peek]

	overdue      bool // it has outlasted CallTimeout, and that was reported
	expelled     bool // it is stuck, and neither a rebalance nor a share group's locks wait for it any longer
	sawRebalance bool // a rebalance has been waiting at some time while it ran
}

type callState uint8

const (
	callRunning    callState = iota
	callCanceled             // it is still running, but undone
	callReturned             // its result is being applied, or waits for a trial commit
	callProcessed            // it waits for a commit
	callAhead                // it is written to the transaction after the one that is being committed
	callCommitting           // it is in the commit in progress
	callFinished             // it is committed or discarded
)

// IsSkipped reports whether one of the Accepted records has [Mark.Skipped].
func (c *Call[R]) IsSkipped(value R) bool { return c.skipped[value] }

// hasPartition reports whether the call has a record of any assignment of p.
func (c *Call[R]) hasPartition(p *partition[R]) bool {
	return slices.ContainsFunc(c.records, func(r *Record[R]) bool {
		return r.partition.id.Index == p.id.Index && r.partition.id.Topic == p.id.Topic
	})
}

// isWritingTxn reports whether the call has joined a transaction, and has not returned yet.
func (c *Call[R]) isWritingTxn() bool { return c.written && c.state < callReturned }

func (c *Call[R]) hasTag() bool { return c.tag != nil }

// calls tracks the calls that are running.
type calls[R comparable] struct {
	running   []*Call[R] // oldest first
	exclusive []*Call[R] // the running calls beside which no other may start in their partitions
	joining   *Call[R]   // the call that waits for a [Write]; nil if none does
	hasJoined bool       // some serial call has joined its transaction early, so later ones probably will
	lastQueue queueID    // the queue that has had the last turn: see nextRecord
}

func (cs *calls[R]) add(c *Call[R]) { cs.running = append(cs.running, c) }

// remove forgets a call that has returned, and reports whether it has kept other calls out of its partitions.
func (cs *calls[R]) remove(c *Call[R]) (wasExclusive bool) {
	cs.running = withoutOld(cs.running, c)
	cs.cancelJoin(c)
	before := len(cs.exclusive)
	cs.exclusive = without(cs.exclusive, c)
	return len(cs.exclusive) < before
}

func (cs *calls[R]) makeExclusive(c *Call[R]) { cs.exclusive = append(cs.exclusive, c) }

// excludes reports whether an exclusive call keeps other calls out of p.
func (cs *calls[R]) excludes(p *partition[R]) bool {
	return slices.ContainsFunc(cs.exclusive, func(c *Call[R]) bool { return c.hasPartition(p) })
}

// runsIn reports whether a running call has a record of any assignment of p.
func (cs *calls[R]) runsIn(p *partition[R]) bool {
	return slices.ContainsFunc(cs.running, func(c *Call[R]) bool { return c.hasPartition(p) })
}

// runningRetries returns how many running calls begin with a record that has a retry.
func (cs *calls[R]) runningRetries() (n int) {
	for _, c := range cs.running {
		if len(c.records) > 0 && c.records[0].retry != nil {
			n++
		}
	}
	return n
}

func (cs *calls[R]) requestJoin(c *Call[R]) { cs.joining = c }

// cancelJoin withdraws c's request to join the transaction, if it has one.
func (cs *calls[R]) cancelJoin(c *Call[R]) {
	if cs.joining == c {
		cs.joining = nil
	}
}

// grantJoin returns the call that has requested to join the transaction, and ends its wait.
func (cs *calls[R]) grantJoin(isSerial bool) *Call[R] {
	c := cs.joining
	cs.joining = nil
	cs.hasJoined = isSerial
	return c
}

func (cs *calls[R]) noteServed(id queueID) { cs.lastQueue = id }

// joinRequested lets a call wait for a Write, if rule 7 allows it.
func (s *Scheduler[R]) joinRequested(c *Call[R]) {
	mayJoin := s.cfg.isSerial() || c.Alone
	if c.state == callRunning && mayJoin {
		s.calls.requestJoin(c)
	}
}
