package shareconsumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/shareack"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/txnsession"
)

var (
	// ErrTransactionalAcksUnsupported is returned if the cluster does not
	// support acknowledgements in transactions (KIP-1289 on every broker).
	// No acknowledgement was sent. It wraps kerr.UnsupportedVersion.
	ErrTransactionalAcksUnsupported = txnsession.ErrShareAcksUnsupported
	// ErrLockExpired means that an acknowledgement was not added to a transaction,
	// or a commit was not sent, because a record's lock has expired. Another
	// member may have acquired the record.
	ErrLockExpired = errors.New("the record's acquisition lock has expired")
	// ErrImplicitAcks is returned by AcknowledgeTransactionally in implicit
	// mode, because the next Poll accepts the same records.
	ErrImplicitAcks = errors.New("a consumer with ImplicitAcks cannot acknowledge in a transaction")
	// ErrOtherCluster is returned if the consumer and the session are on
	// different clusters.
	ErrOtherCluster = errors.New("the session is on a different cluster")
)

// Ack is a record and its status in a transaction: kgo.AckAccept or
// kgo.AckReject.
type Ack struct {
	Record *Record
	Status kgo.AckStatus
}

// Accept returns acknowledgements that accept the records.
func Accept(rs ...*Record) []Ack { return acks(kgo.AckAccept, rs) }

// Reject returns acknowledgements that reject the records.
func Reject(rs ...*Record) []Ack { return acks(kgo.AckReject, rs) }

func acks(status kgo.AckStatus, rs []*Record) []Ack {
	as := make([]Ack, len(rs))
	for i, r := range rs {
		as[i] = Ack{r, status}
	}
	return as
}

// ReleaseOnAbort releases the records of an aborted transaction. They are
// marked, and the release is sent like other marks ([Consumer.MarkAcks]). By
// default the next Poll returns them while their locks last, which does not
// count as a delivery.
func ReleaseOnAbort() Opt { return opt{func(c *config) { c.releaseOnAbort = true }} }

// GroupMetadata returns the metadata that identifies the consumer in its group.
// The epoch is 0 before the first Poll and while the consumer is joining.
func (c *Consumer) GroupMetadata() txnsession.ShareGroupMetadata {
	c.mu.Lock()
	defer c.mu.Unlock()
	return txnsession.ShareGroupMetadata{Group: c.group, MemberID: c.memberID, MemberEpoch: c.epoch}
}

// AcknowledgeTransactionally adds acknowledgements to the session's open
// transaction (KIP-1289). If it commits, the records are done. If it aborts,
// the next Poll returns them again, or [ReleaseOnAbort] releases them. Until
// then, no other acknowledgement applies to them. If the session has failed
// permanently, for example because it was fenced, closing the session returns
// them to the consumer. You can also end the transaction after
// [Consumer.Close]; Abort then releases the records to the group.
//
// A transaction must be open. These errors mean that nothing was sent and the
// transaction can continue: [ErrNotHeld] if a record is not held,
// [ErrLockExpired] if its lock has expired, and INVALID_RECORD_STATE for any
// status other than accept and reject. These make it abortable (call Abort,
// then Begin): [ErrTransactionalAcksUnsupported], an unknown member, a member
// epoch that remains stale, and records that the broker does not consider held
// by this consumer.
//
// Records that were not added to the transaction because of an error are still
// held: Poll does not return them again, and [AutoRenew] renews them until you
// acknowledge or release them. To release them, call MarkAcks with
// kgo.AckRelease after Abort. This also releases records that were part of the
// transaction, which the next Poll would otherwise return. Before Abort,
// marking those fails with [ErrNotHeld].
//
// If ctx is done first, Commit fails until you retry the call with the same
// acknowledgements, or abort. If a lock expires, the broker may deliver the
// record to another member. A later Commit is then not sent: it fails with
// [ErrLockExpired], which is abortable.
//
// No released broker supports KIP-1289, so use a [ClaimLog] with those. This
// call then sends nothing, and an expired lock is not an error. Instead, Commit
// fails with [ErrDuplicate] if another member has committed the record.
func (c *Consumer) AcknowledgeTransactionally(ctx context.Context, s *txnsession.Session, acks ...Ack) error {
	_, err := c.acknowledgeTransactionally(ctx, s, acks)
	return err
}

// acknowledgeTransactionally also reports whether the transaction has taken the records.
func (c *Consumer) acknowledgeTransactionally(ctx context.Context, s *txnsession.Session, acks []Ack) (isStaged bool, err error) {
	const op = "acknowledge in a transaction"
	switch {
	case c.cfg.implicit:
		return isStaged, c.fail(op, ErrImplicitAcks)
	case s == nil:
		return isStaged, c.fail(op, errors.New("the session is nil"))
	}
	if err := c.sameCluster(ctx, s); err != nil {
		return isStaged, c.fail(op, err)
	}
	staging := c.lockedAcks(acks)
	c.mu.Lock()
	err = c.stageable(s, staging) // before anything that may fail the transaction
	c.mu.Unlock()
	if err != nil {
		return isStaged, c.fail(op, err)
	}
	if len(acks) == 0 {
		return false, nil
	}
	member := c.GroupMetadata()
	r := &shareack.Request{Group: member.Group, MemberID: member.MemberID, MemberEpoch: member.MemberEpoch, NewerEpoch: c.newerEpoch}
	var taken []*lockedRecord
	began := c.now()
	participant, claims := txnsession.Participant(stager{c, s}), (*shareack.Claims[txnsession.Participant])(nil)
	if c.claims != nil {
		participant, claims = c.claims.participants(s)
	} else {
		r.Acks, r.Topics = stagedRanges(staging)
	}
	if c.beforeStaging != nil {
		c.beforeStaging()
	}
	err = door.Of(s).AddShareAcks(ctx, participant, &shareack.Work[txnsession.Participant]{
		Request: r, Capability: transport.CapTxnShareAcks, Claims: claims,
		Begin: func() (err error) {
			taken, err = c.stage(s, staging)
			isStaged = err == nil
			return err
		},
		Undo: func() {
			c.unstage(s, taken)
			isStaged = false
		},
		Send: r.Send,
	})
	if isStaged {
		c.mu.Lock()
		for _, a := range staging {
			a.rec.unconfirmed, a.rec.rejected = err != nil, errors.Is(err, kerr.InvalidRecordState)
			if s := a.rec.from.session; err == nil && began.After(s.confirmedAt) {
				s.confirmedAt = began // the leader has confirmed the locks since then
			}
		}
		c.mu.Unlock()
		c.reportStaged(s, taken)
	}
	if errors.Is(err, ErrTransactionalAcksUnsupported) {
		err = fmt.Errorf("%w; released brokers need a claim log: see ClaimLog and CreateClaimLog", err)
	}
	if err != nil {
		return isStaged, c.fail(op, err)
	}
	return true, nil
}

func (c *Consumer) sameCluster(ctx context.Context, s *txnsession.Session) error {
	other := door.Of(s.Client())
	if other == c.tc {
		return nil
	}
	ours, err := c.tc.ClusterID(ctx)
	if err != nil {
		return err
	}
	theirs, err := other.ClusterID(ctx)
	if err == nil && theirs != ours {
		return ErrOtherCluster
	}
	return err
}

// stager adapts the consumer to txnsession.Participant. The records of the session's open
// transaction are in c.staged[s].
type stager struct {
	c *Consumer
	s *txnsession.Session
}

// lockedAck is an Ack resolved to the consumer's state for its record.
type lockedAck struct {
	rec    *lockedRecord // nil if the record did not come from this consumer
	status kgo.AckStatus
}

func (c *Consumer) lockedAcks(acks []Ack) []lockedAck {
	as := make([]lockedAck, len(acks))
	for i, a := range acks {
		as[i] = lockedAck{c.lockOf(a.Record), a.Status}
	}
	return as
}

// stageable checks that every record can be acknowledged in the session's transaction. c.mu
// is held.
func (c *Consumer) stageable(s *txnsession.Session, acks []lockedAck) error {
	if c.isClosing() {
		return ErrClosed
	}
	now := c.now()
	c.checks = max(c.checks+1, 1) // 0 is reserved for new records
	for i, a := range acks {
		r := a.rec
		switch {
		case a.status != kgo.AckAccept && a.status != kgo.AckReject:
			return fmt.Errorf("%v is not allowed in a transaction, only accept and reject: %w", a.status, kerr.InvalidRecordState)
		case r == nil:
			return fmt.Errorf("%w: record %d of %d did not come from this consumer", ErrNotHeld, i+1, len(acks))
		case r.stage == staged && r.txn == s && r.unconfirmed && r.status == a.status: // a retry
		case r.stage != delivered || r.from.lost() && c.claims == nil:
			return r.notHeld()
		case now.After(r.deadline) && c.claims == nil:
			return fmt.Errorf("%w: offset %d of partition %d of topic %q", ErrLockExpired, r.offset, r.from.partition.key.partition, r.from.partition.topic)
		case r.checked == c.checks:
			return fmt.Errorf("%w: offset %d of partition %d of topic %q is listed twice", ErrNotHeld, r.offset, r.from.partition.key.partition, r.from.partition.topic)
		}
		r.checked = c.checks
	}
	if c.claims != nil {
		return c.claims.deliveredOnce(c.staged[s], acks)
	}
	return nil
}

// stage moves records into the session's transaction and returns the newly staged ones.
func (c *Consumer) stage(s *txnsession.Session, acks []lockedAck) (taken []*lockedRecord, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.stageable(s, acks); err != nil {
		return nil, err
	}
	taken = make([]*lockedRecord, 0, len(acks))
	for _, a := range acks {
		if r := a.rec; r.stage == delivered {
			r.stage, r.txn, r.status, r.unconfirmed = staged, s, a.status, false
			taken = append(taken, r)
		}
	}
	if len(taken) > 0 {
		c.staged[s] = append(c.staged[s], taken...)
	}
	return taken, nil
}

// unstage reverts stage when the transaction accepts no more records, unless Settle already
// has.
func (c *Consumer) unstage(s *txnsession.Session, taken []*lockedRecord) {
	c.mu.Lock()
	defer c.unlockAndNotify()
	left := slices.DeleteFunc(c.staged[s], func(r *lockedRecord) bool { return slices.Contains(taken, r) })
	if c.staged[s] = left; len(left) == 0 {
		delete(c.staged, s)
	}
	for _, r := range taken {
		if r.stage == staged && r.txn == s {
			r.stage, r.txn = delivered, nil
			if c.isClosing() {
				r.finish()
			}
		}
	}
	c.closeWhenSettled()
}

// stagedRanges gathers acknowledgements into ranges of offsets, and returns the names of their
// topics.
func stagedRanges(acks []lockedAck) ([]shareack.Ack, map[[16]byte]string) {
	sorted := slices.Clone(acks)
	slices.SortStableFunc(sorted, func(x, y lockedAck) int {
		a, b := x.rec.from.partition.key, y.rec.from.partition.key
		return cmp.Or(slices.Compare(a.topicID[:], b.topicID[:]), cmp.Compare(a.partition, b.partition), byOffset(x.rec, y.rec))
	})
	var out []shareack.Ack
	topics := make(map[[16]byte]string)
	for _, a := range sorted {
		key, offset := a.rec.from.partition.key, a.rec.offset
		topics[key.topicID] = a.rec.from.partition.topic
		if n := len(out); n > 0 {
			last := &out[n-1]
			if last.TopicID == key.topicID && last.Partition == key.partition && last.Last+1 == offset && last.Status == a.status {
				last.Last++
				continue
			}
		}
		out = append(out, shareack.Ack{TopicID: key.topicID, Partition: key.partition, First: offset, Last: offset, Status: a.status})
	}
	return out, topics
}
