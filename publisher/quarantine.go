package publisher

import (
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/writer"
)

// Under load, nearly every group has a record for every partition. One partition that is offline or below its minimum
// ISR would therefore stall all groups, and tie up all IDs. So a partition that lets an attempt stall is put in
// quarantine, and its calls wait outside the queue. One of them at a time, the scout, gets a transaction of its own.
// The first acknowledged record ends the quarantine.
//
// Halving alone was rejected, because each step would wait for another stall and tie up another ID. A quarantine
// for the whole topic was rejected, because its healthy partitions need the throughput of shared transactions.

const (
	// maxScouts limits the sessions that the scouts of all partitions hold, and leaves the rest to healthy calls.
	maxScouts = 24
	// While manyScouts run, no partition gets a second one. Five stalled partitions would otherwise reach maxScouts, and a
	// healthy partition that is put in quarantine later would get no scout to release it.
	manyScouts = 8
	// A partition's next scout follows the last one after firstScoutDelay, plus scoutDelayFactor times the time since
	// the first one. The last scout's own ID may be what is stuck, but each further scout can tie up another ID.
	firstScoutDelay  = 500 * time.Millisecond
	scoutDelayFactor = 3

	// firstWarningDelay keeps a healthy partition out of the log: one that was in a stalled attempt leaves the
	// quarantine with its first scout.
	firstWarningDelay = time.Second
	warningInterval   = time.Minute
)

// destination is where a record will probably be written.
type destination struct {
	topic     string
	partition int32 // may be writer.AnyPartition
}

func (d destination) String() string {
	if d.partition == writer.AnyPartition {
		return fmt.Sprintf("a partition of topic %q", d.topic)
	}
	return fmt.Sprintf("partition %d of topic %q", d.partition, d.topic)
}

// quarantine holds the stalled partitions. It is safe for concurrent use.
type quarantine struct {
	log    kgo.Logger
	prefix string
	scouts chan struct{} // holds a value for each scout that has not released its session

	mu      sync.Mutex
	stalled map[destination]*stalledPartition
}

// stalledPartition is a partition's stay in quarantine.
type stalledPartition struct {
	destination

	since    time.Time
	turn     chan struct{} // holds a value until the next scout is due
	released chan struct{} // closed at the end of the stay

	firstScoutAt time.Time // used only by the call that has the turn

	// quarantine.mu guards what follows.
	reason   error // what the last stalled attempt was waiting for; may be nil
	warnedAt time.Time
}

func newQuarantine(log kgo.Logger, prefix string) *quarantine {
	return &quarantine{
		log:     log,
		prefix:  prefix,
		scouts:  make(chan struct{}, maxScouts),
		stalled: make(map[destination]*stalledPartition),
	}
}

// add puts partitions in quarantine, unless they are there already.
func (q *quarantine) add(overdue []destination) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, d := range overdue {
		if q.stalled[d] == nil {
			q.stalled[d] = &stalledPartition{
				destination: d,
				since:       time.Now(),
				turn:        make(chan struct{}, 1),
				released:    make(chan struct{}),
			}
		}
	}
}

// release ends the quarantine of d, if there is one.
func (q *quarantine) release(d destination) {
	q.mu.Lock()
	s := q.stalled[d]
	delete(q.stalled, d)
	wasLogged := s != nil && !s.warnedAt.IsZero()
	q.mu.Unlock()
	if s != nil {
		close(s.released)
	}
	if wasLogged {
		q.log.Log(kgo.LogLevelInfo, "calls of Publish no longer wait for a partition",
			"prefix", q.prefix, "topic", d.topic, "partition", d.partition)
	}
}

// find returns the stalled partition that a call for these destinations must wait for, or nil.
//
// It prefers a partition whose next scout is not due. Otherwise the call would become the scout of another, probably
// healthy partition, and stall.
func (q *quarantine) find(destinations []destination) (found *stalledPartition) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, d := range destinations {
		s := q.stalled[d]
		if s == nil {
			continue
		}
		isTurnTaken := len(s.turn) > 0
		if isTurnTaken {
			return s
		}
		found = s
	}
	return found
}

// await waits until the caller is the next scout of s. The scout calls end when it has released its session.
// isScout is false if s leaves the quarantine first, or if canceled or stopped is closed.
func (q *quarantine) await(s *stalledPartition, canceled, stopped <-chan struct{}) (end func(), isScout bool) {
	take := func(places chan<- struct{}) bool {
		select {
		case places <- struct{}{}:
			return true
		case <-s.released:
		case <-canceled:
		case <-stopped:
		}
		return false
	}
	hasTurn := take(s.turn)
	if !hasTurn {
		return nil, false
	}
	mayHoldSession := take(q.scouts)
	if !mayHoldSession {
		<-s.turn
		return nil, false
	}
	if s.firstScoutAt.IsZero() {
		s.firstScoutAt = time.Now()
	}
	delay := firstScoutDelay + scoutDelayFactor*time.Since(s.firstScoutAt)
	ended := make(chan struct{})
	go func() {
		q.awaitNextScout(delay, ended)
		<-s.turn
	}()
	return func() {
		<-q.scouts
		close(ended)
	}, true
}

// awaitNextScout returns when a scout has ended, or when another may run beside it.
func (q *quarantine) awaitNextScout(delay time.Duration, ended <-chan struct{}) {
	for {
		select {
		case <-ended:
			return
		case <-time.After(delay):
		}
		if len(q.scouts) < manyScouts {
			return
		}
	}
}

// report records what a stalled attempt is waiting for, and logs those of its partitions that stay in quarantine.
func (q *quarantine) report(overdue []destination, reason error) {
	for _, d := range overdue {
		isWarningDue := q.recordReason(d, reason)
		if isWarningDue {
			q.log.Log(kgo.LogLevelWarn, "a partition has stalled, and its calls of Publish wait; check its leader and its in-sync replicas",
				"prefix", q.prefix, "topic", d.topic, "partition", d.partition, "err", reason)
		}
	}
}

// recordReason stores the reason for the stall of d. If it returns true, the caller logs the warning.
func (q *quarantine) recordReason(d destination, reason error) (isWarningDue bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	s := q.stalled[d]
	if s == nil {
		return false
	}
	s.reason = reason
	isWarningDue = time.Since(s.since) >= firstWarningDelay && time.Since(s.warnedAt) >= warningInterval
	if isWarningDue {
		s.warnedAt = time.Now()
	}
	return isWarningDue
}

// explain adds the stalled partition among a call's destinations, if any, to the error that ends the call's wait.
func (q *quarantine) explain(err error, destinations []destination) error {
	s := q.find(destinations)
	if s == nil {
		return err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if s.reason == nil {
		return fmt.Errorf("%w; %v has stalled", err, s.destination)
	}
	return fmt.Errorf("%w; %v has stalled; last attempt: %w", err, s.destination, s.reason)
}
