package txnsession

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Txn is a participant's view of one transaction. Its identity never changes.
// Once the transaction has ended, its methods are rejected or ignored, so that a
// late response cannot affect the next transaction. Get it from Session.Enlist.
type Txn struct {
	txnDoor

	t     *transaction
	p     Participant
	phase Phase
}

// ProducerID returns the producer ID of this transaction.
func (t *Txn) ProducerID() int64 { return t.t.ident.id }

// ProducerEpoch returns the producer epoch of this transaction.
func (t *Txn) ProducerEpoch() int16 { return t.t.ident.epoch }

// TransactionVersion returns the transaction.version that this transaction runs under.
// From 2 on, Produce v12 and later adds its partitions itself (KIP-890). Below 2, Own
// adds them, and Produce may be v11 at most.
func (t *Txn) TransactionVersion() int16 { return t.t.version }

// Ending returns a channel that is closed when the transaction begins to end
// and accepts no more work from callers.
func (t *Txn) Ending() <-chan struct{} { return t.t.gateClosed }

// Own makes this participant the only writer of a partition in this transaction
// and returns the sequence number of its next batch. Call it before you write
// the header of the first batch for each partition; later calls return the
// current number. Pass a zero topicID if the cluster has no topic IDs.
//
// Own waits until the markers of the session's previous transaction are written
// and, before transaction version 2, until the coordinator has added the
// partition (AddPartitionsToTxn). ctx limits the wait; if it is canceled first,
// you may call Own again. Own fails with [ErrPartitionOwned] if another
// participant owns the partition, and with [ErrState] once the transaction
// accepts no more work. After Own the transaction counts as having work, so
// EndTxn is sent for it.
//
// If the first batch fails because the leader is gone, call Own again before you
// retry it. Own then waits for a leader, and may fail with [ErrLostMarker].
func (t *Txn) Own(ctx context.Context, topic string, topicID [16]byte, part int32) (nextSequence int32, err error) {
	tx, s := t.t, t.t.s
	key := partition{topic, part}
	s.mu.Lock()
	if tx.stage >= stageSealed || s.txn != tx || tx.ctx.Err() != nil || s.state != StateInTransaction {
		defer s.mu.Unlock()
		return 0, s.stateErrorLocked("own")
	}
	o, owned := tx.owners[key]
	switch {
	case owned && o.by != t && (o.id == topicID || o.id == [16]byte{} || topicID == [16]byte{}):
		defer s.mu.Unlock()
		return 0, s.errorLocked("own", isNeverSent, false, fmt.Errorf("partition %d of topic %q: %w", part, topic, ErrPartitionOwned))
	case !owned || o.id != topicID: // the topic was deleted and recreated
		o = ownership{by: t, id: topicID}
		ownerMaps.set(&tx.owners, key, o)
		tx.worked = true
		tx.warnOfLoopLocked(topic)
	}
	markers := s.markers
	s.mu.Unlock()

	if err := markers.Wait(ctx, tx.ctx); err != nil {
		return 0, s.fail("own", isNeverSent, false, err)
	}
	if err := tx.admitOrFail(ctx, "own", key, o.registered); err != nil {
		return 0, err
	}
	if !tx.tv2() && !o.registered {
		if err := s.register(ctx, tx, topic, part); err != nil {
			return 0, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if tx.stage >= stageSealed || s.txn != tx {
		return 0, s.stateErrorLocked("own")
	}
	if tx.owners[key] == o { // the topic was not recreated meanwhile
		o.registered = true
		ownerMaps.set(&tx.owners, key, o)
	}
	return s.seqs[key], nil
}

// Advance tells the session that the partition's leader has accepted this many records
// from this participant. The next batch gets the sequence number after them, in this
// transaction and, before transaction version 2, in the next.
func (t *Txn) Advance(topic string, _ [16]byte, part, records int32) {
	tx, s := t.t, t.t.s
	key := partition{topic, part}
	s.mu.Lock()
	defer s.mu.Unlock()
	if tx.stage == stageEnded || s.txn != tx || records < 0 {
		return
	}
	tx.setRegisteredLocked()
	tx.ledger.wrote(key)
	// Sequence numbers wrap from MaxInt32 to 0.
	sequenceMaps.set(&s.seqs, key, int32((int64(s.seqs[key])+int64(records))%(math.MaxInt32+1)))
}

// Wrote reports an acknowledged record of this transaction. The first one becomes the
// witness in PreparedTxn and Outcome. Report the first record of each batch, if you can:
// their offsets tell a lost marker from another producer's open transaction.
func (t *Txn) Wrote(topic string, part int32, offset int64) {
	tx, s := t.t, t.t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if tx.stage == stageEnded || offset < 0 {
		return
	}
	key := partition{topic, part}
	tx.wroteAt(key, offset)
	if tx.witness.Topic == "" {
		tx.witness = Witness{Topic: topic, TopicID: tx.owners[key].id, Partition: part, Offset: offset}
	}
}

// SendOffsets is Session.SendOffsets for a participant. It is also accepted
// while participants flush, until the last one is done.
func (t *Txn) SendOffsets(ctx context.Context, offsets map[string]map[int32]kgo.EpochOffset, group GroupMetadata) error {
	tx, s := t.t, t.t.s
	s.mu.Lock()
	if tx.stage >= stageSealed {
		defer s.mu.Unlock()
		return s.stateErrorLocked("send offsets")
	}
	tx.calls++ // Commit and Abort wait for this call
	s.mu.Unlock()
	defer tx.leave()
	return s.sendOffsets(ctx, tx, offsets, group)
}

// Fail reports that some of the transaction's work has failed, so that it must not be
// committed. The retry table decides whether the session can abort and continue, or is
// fenced. Fail is ignored after the last Flush, and once the transaction has ended. It
// may block for up to 2 s while it queries the coordinator for a new owner.
func (t *Txn) Fail(err error) {
	tx, s := t.t, t.t.s
	if err == nil {
		err = errors.New("a participant reported a failure without an error")
	}
	s.mu.Lock()
	defer s.unlockAndNotify()
	if tx.stage == stageEnded || s.txn != tx {
		return
	}
	var e *Error
	if errors.As(err, &e) && e != nil && e.MaybeSent {
		tx.workInDoubt = true
	}
	if tx.stage == stageSealed {
		return
	}
	who := ownerUnclear
	if e != nil && e.flags&isClassified != 0 { // by the session itself
		if e.flags&isFenced != 0 {
			who = ownerOther
		}
	} else if who = s.ownerAfterProduceLocked(tx, err); tx.stage == stageEnded { // by a Close meanwhile
		return
	}
	if e, ok := err.(*Error); ok && e != nil && e.Err != nil && (e.flags&isClassified == 0 || e.Op == "produce") { //nolint:errorlint // only the outermost error
		err = e.Err // failLocked wraps it again
	}
	_ = s.failLocked("produce", int16(kmsg.Produce), err, who) // the next call returns it
}
