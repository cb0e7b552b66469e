package publisher

import (
	"cmp"
	"errors"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

// Under load, nearly every group has a record for every partition. One partition that is offline or below its minimum
// ISR would therefore stall all groups, and tie up all IDs. So a partition that lets an attempt stall is put in
// quarantine, and its calls wait outside the queue. One of them at a time, the scout, gets a transaction of its own.
// The first acknowledged record ends the quarantine. In full:
//
//  1. An attempt has stalled when it has run four times as long as the slowest recent acknowledgement took. That limit
//     is between 0.5 and 8 s (latency.go).
//  2. The publisher aborts a stalled attempt that is shared and still writing. Its calls for healthy partitions join
//     new groups (attempt.go).
//  3. Calls for a partition that has not responded wait outside the groups. One after another, they try the partition
//     in a transaction of their own (scouts.go).
//  4. When the partition acknowledges a record, all of its calls continue.
//
// Halving alone was rejected, because each step would wait for another stall and tie up another ID. A quarantine
// for the whole topic was rejected, because its healthy partitions need the throughput of shared transactions.

// If a broker with hundreds of partitions dies, each group has a record for one that is not in quarantine yet. So once
// maxStallsPerLeader partitions of a leader have stalled, with no acknowledgement from it in between, the leader takes
// the place of any further ones. Its quarantine ends after leaderQuarantine at the latest. By then, Kafka has usually
// moved its partitions, and their calls must not wait for a scout whose own partition has no other replica.
//
// A stall with an error code does not count. A broker has then responded, and the leader's other partitions may be healthy.
const (
	maxStallsPerLeader = 6
	leaderQuarantine   = 10 * time.Second
)

const (
	// firstWarningDelay keeps a healthy partition out of the log: one that was in a stalled attempt leaves the
	// quarantine with its first scout.
	firstWarningDelay = time.Second
	warningInterval   = time.Minute
)

// destination is where a record will probably be written.
type destination = writer.Destination

// quarantine holds the stalled partitions. It is safe for concurrent use.
type quarantine struct {
	log    kgo.Logger
	prefix string

	mu             sync.Mutex // guards what follows
	partitions     map[coordinator.Partition]*stall
	leaders        map[int32]*stall
	stallsOfLeader map[int32]int // how many of its partitions have stalled since its last acknowledgement
}

// stall is the stay of a partition or a leader in quarantine.
type stall struct {
	since time.Time
	over  chan struct{} // closed at the end of the stay

	turn         chan struct{} // holds a value until the next scout is due
	firstScoutAt time.Time     // used only by the call that has the turn

	// quarantine.mu guards what follows.
	lastCause cause // what the last stalled attempt was waiting for
	warnedAt  time.Time
	demand    demand
}

func newStall() *stall {
	return &stall{since: time.Now(), over: make(chan struct{}), turn: make(chan struct{}, 1)}
}

func newQuarantine(log kgo.Logger, prefix string) *quarantine {
	return &quarantine{
		log:            log,
		prefix:         prefix,
		partitions:     make(map[coordinator.Partition]*stall),
		leaders:        make(map[int32]*stall),
		stallsOfLeader: make(map[int32]int),
	}
}

// add puts partitions in quarantine, unless they are there already. reason is what their attempt waits for, or nil.
func (q *quarantine) add(overdue []destination, reason error) {
	_, hasErrorCode := errors.AsType[*kerr.Error](reason)
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, d := range overdue {
		if q.stallOfLocked(d) != nil {
			continue
		}
		mayBeTheLeader := d.Leader >= 0 && !hasErrorCode
		if mayBeTheLeader {
			q.stallsOfLeader[d.Leader]++
		}
		if mayBeTheLeader && q.stallsOfLeader[d.Leader] > maxStallsPerLeader {
			q.addLeaderLocked(d.Leader)
		} else {
			q.partitions[d.Partition] = newStall()
		}
	}
}

func (q *quarantine) addLeaderLocked(leader int32) {
	s := newStall()
	q.leaders[leader] = s
	time.AfterFunc(leaderQuarantine, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if q.leaders[leader] == s {
			endStall(q.leaders, leader)
		}
	})
}

// release ends the quarantine of d's partition and of its leader.
func (q *quarantine) release(d destination) {
	q.mu.Lock()
	s := q.stallOfLocked(d)
	wasLogged := s != nil && !s.warnedAt.IsZero()
	endStall(q.partitions, d.Partition)
	endStall(q.leaders, d.Leader)
	delete(q.stallsOfLeader, d.Leader)
	q.mu.Unlock()
	if wasLogged {
		q.log.Log(kgo.LogLevelInfo, "calls of Publish no longer wait for a partition",
			"prefix", q.prefix, "topic", d.Topic, "partition", d.Index)
	}
}

// endStall removes the stall of key, if there is one, and wakes its calls.
func endStall[K coordinator.Partition | int32](stalls map[K]*stall, key K) {
	if s := stalls[key]; s != nil {
		close(s.over)
		delete(stalls, key)
	}
}

func (q *quarantine) stallOfLocked(d destination) *stall {
	return cmp.Or(q.partitions[d.Partition], q.leaders[d.Leader])
}

// find returns the stall that a call for these destinations must wait for, and its destination. It returns nil if
// there is none.
//
// It prefers a stall whose next scout is not due. Otherwise the call would become the scout of another, probably
// healthy partition, and stall.
func (q *quarantine) find(destinations []destination) (found *stall, at destination) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, d := range destinations {
		s := q.stallOfLocked(d)
		if s == nil {
			continue
		}
		isTurnTaken := len(s.turn) > 0
		if isTurnTaken {
			return s, d
		}
		found, at = s, d
	}
	return found, at
}

// report records what a stalled attempt is waiting for, and logs those of its partitions that stay in quarantine.
func (q *quarantine) report(overdue []destination, reasons waitReasons) {
	for _, d := range overdue {
		reason := reasons.of(d)
		isWarningDue := q.recordReason(d, reason)
		if isWarningDue {
			q.log.Log(kgo.LogLevelWarn, "a partition has stalled, and its calls of Publish wait; check its leader and its in-sync replicas",
				"prefix", q.prefix, "topic", d.Topic, "partition", d.Index, "leader", d.Leader, "err", reason)
		}
	}
}

// recordReason stores the reason for the stall of d. If it returns true, the caller logs the warning.
func (q *quarantine) recordReason(d destination, reason error) (isWarningDue bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	s := q.stallOfLocked(d)
	if s == nil {
		return false
	}
	s.demand.note(d)
	isOfLeader := q.partitions[d.Partition] == nil
	_, hasErrorCode := errors.AsType[*kerr.Error](reason)
	concernsAllCalls := !isOfLeader || !hasErrorCode
	if concernsAllCalls {
		s.lastCause = newCause(reason)
	}
	isWarningDue = time.Since(s.since) >= firstWarningDelay && time.Since(s.warnedAt) >= warningInterval
	if isWarningDue {
		s.warnedAt = time.Now()
	}
	return isWarningDue
}

// causeFor returns the stalled one among a call's destinations, and the cause of its stall. If several have stalled, it
// prefers one whose cause is known: the others may only have been in the same transaction.
func (q *quarantine) causeFor(destinations []destination) (at destination, last cause, isStalled bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, d := range destinations {
		s := q.stallOfLocked(d)
		if s == nil {
			continue
		}
		isBetter := !isStalled || s.lastCause.supersedes(last)
		if isBetter {
			at, last, isStalled = d, s.lastCause, true
		}
	}
	return at, last, isStalled
}
