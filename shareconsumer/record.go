package shareconsumer

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// Record is a record that is locked for this consumer.
//
// You may change the fields, for example to produce the record to another
// topic: the consumer acknowledges what it has read, whatever they say. If the
// record comes again, it comes as it was read. Only do not write into the bytes
// of Key, Value and the headers' values.
type Record struct {
	*kgo.Record

	// TopicID is the topic's id. A topic that was deleted and created again
	// has a new one.
	TopicID [16]byte

	lock *lockedRecord // nil: no consumer has returned the record
}

// lockedRecord is what the consumer knows of a record that it has acquired. The application
// may change its Record as it likes: acknowledgements depend on the lockedRecord only.
type lockedRecord struct {
	offset int64
	record *kgo.Record // as hooks and the application get it
	from   *acquisition

	// Guarded by the consumer's mu.
	deadline      time.Time // the end of the lock
	deliveryCount int16
	stage         stage
	status        kgo.AckStatus       // how it was acknowledged
	round         int                 // of its mark: see Consumer.unresolved
	acked         bool                // a mark of it has counted, or a commit: later marks are ignored
	txn           *txnsession.Session // whose transaction has staged it
	unconfirmed   bool                // the call that staged it has failed, and may be repeated
	redelivered   bool                // it was delivered again while it was staged, and must not be committed
	doubtful      bool                // it waits until the claim log says whether it is done
	claimed       bool                // the claim of its transaction has it
	committed     bool                // the claim log has it as done, whatever becomes of its acknowledgement
	checked       uint32              // Consumer.checks when stageable last saw it
	returnedAt    time.Time           // when its transaction ended without a commit
}

type stage uint8

const (
	buffered  stage = iota // fetched; no Poll has returned it
	delivered              // a Poll has returned it
	marked                 // its acknowledgement has not been sent
	sending                // its acknowledgement is in a request, or waits to be sent again
	staged                 // a transaction has its acknowledgement
	done                   // acknowledged, or no longer held
)

// isUnacked reports whether the record has neither been marked nor staged.
func (r *lockedRecord) isUnacked() bool { return r.stage <= delivered }

// forApplication returns the record for the application, with the fields of rec.
func (r *lockedRecord) forApplication(rec *kgo.Record) Record {
	return Record{Record: rec, TopicID: r.from.partition.key.topicID, lock: r}
}

func (r *lockedRecord) notHeld() error {
	return fmt.Errorf("%w: offset %d of partition %d of topic %q", ErrNotHeld, r.offset, r.from.partition.key.partition, r.from.partition.topic)
}

// finish notes that nothing is left to do for the record. c.mu is held.
func (r *lockedRecord) finish() {
	if r.stage == done {
		return
	}
	r.stage = done
	if r.from.unfinished--; r.from.unfinished == 0 {
		delete(r.from.session.acquisitions, r.from)
	}
}

// acquisition is the records that one fetch has acquired from one partition. Their locks
// belong to the share session of that fetch, and are lost with it.
type acquisition struct {
	c           *Consumer
	partition   *sharePartition
	session     *session
	leaderMoved bool // the new leader does not know the locks
	recs        []lockedRecord
	unfinished  int // how many of them are not done
	raw         rawRecords

	lockDuration     time.Duration // when the locks were granted or last renewed
	autoRenewal      *renewal      // the last one by AutoRenew
	renewNotBefore   time.Time     // after a renewal that failed
	firstExpiry      time.Time     // of the locks that AutoRenew renews, or earlier; zero: there are none
	firstExpiryKnown bool          // false: the records must be looked at again
}

// lost reports whether the locks are known to be lost. c.mu is held.
func (acq *acquisition) lost() bool { return acq.leaderMoved || acq.session.lost }

// lockOf returns what the consumer knows of a record, or nil if the record does not come
// from this consumer.
func (c *Consumer) lockOf(r *Record) *lockedRecord {
	if r == nil || r.lock == nil || r.lock.from.c != c {
		return nil
	}
	return r.lock
}

// Ack marks the record as [Consumer.MarkAcks] does. It replaces the method of
// kgo's record, which has no effect here. It is ignored if no consumer has
// returned the record.
func (r *Record) Ack(status kgo.AckStatus) {
	if r.lock != nil {
		r.lock.from.c.MarkAcks(status, r)
	}
}

// DeliveryCount returns how often the record was delivered, including this
// time. Brokers keep the count in memory, so it may start again after a
// restart.
func (r *Record) DeliveryCount() int32 {
	if r.lock == nil {
		return 0
	}
	return int32(r.lock.deliveryCount)
}

// AcquisitionDeadline returns when the record's lock expires. It is counted
// from when the fetch was sent, so the lock may last a little longer. A renewal
// moves it. It is zero if no consumer has returned the record.
func (r *Record) AcquisitionDeadline() time.Time {
	if r.lock == nil {
		return time.Time{}
	}
	c := r.lock.from.c
	c.mu.Lock()
	defer c.mu.Unlock()
	return r.lock.deadline.Add(-c.tc.Ahead())
}

// Batch is the result of a Poll.
type Batch struct {
	// Records are the records. Those of one partition are in order.
	Records []*Record
	// Errs are the partitions that could not be read completely. Damaged
	// batches are rejected (CORRUPT_MESSAGE, with the offsets). The
	// consumer goes on with these partitions.
	Errs []PartitionError
	// Skipped are records that were delivered again although a transaction
	// with them is committed. Only a consumer with a [ClaimLog] has any. They
	// are acknowledged; there is nothing to do for you.
	Skipped []Range
}

// PartitionError says why a partition could not be read.
type PartitionError struct {
	Topic     string
	Partition int32
	Err       error
}

// Error returns the partition and the cause.
func (e PartitionError) Error() string { return errPartition(e.Topic, e.Partition, e.Err).Error() }

// Unwrap returns the cause.
func (e PartitionError) Unwrap() error { return e.Err }

// Range is a range of offsets, including First and Last.
type Range struct {
	Topic       string
	TopicID     [16]byte
	Partition   int32
	First, Last int64
}

// held reports whether the application can still acknowledge the record: a Poll has returned
// it, nothing has acknowledged it, and its lock lasts as far as is known.
func (r *Record) held() bool {
	if r == nil || r.lock == nil {
		return false
	}
	l := r.lock
	c := l.from.c
	c.mu.Lock()
	defer c.mu.Unlock()
	return l.stage == delivered && !l.from.lost() && !c.now().After(l.deadline)
}

// lockLeft returns how long the application can keep the record if its lock is not
// renewed, and whether the lock has ended before the application acknowledged the record.
func (r *Record) lockLeft() (left time.Duration, lost bool) {
	if r == nil || r.lock == nil {
		return 0, false
	}
	l := r.lock
	c := l.from.c
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	switch l.stage {
	case delivered:
		lost = l.from.lost() || now.After(l.deadline)
	case done: // its transaction was aborted after the end of the lock, or a fetch has noticed the end
		lost = !l.acked && !l.redelivered
	}
	return l.deadline.Sub(now) - l.from.lockDuration/10, lost
}
