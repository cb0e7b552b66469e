package txnsession

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/txn/owner"
)

// Participant takes part in a session's transactions: a producer, a share consumer
// ([github.com/ktxn/ktxn/shareconsumer]), or an application that wants to be called
// before the transaction ends. Its methods are never called under a lock, and never
// concurrently for one transaction, except that a Close which stopped waiting for Flush
// or Discard calls Settle concurrently. They must not call a method that changes the
// session's state (Commit, Abort, Initialize, Close and the like): that call would
// deadlock until its context is canceled.
type Participant interface {
	// Flush is called before Commit and Prepare. It returns when everything that the
	// participant has sent is acknowledged. An error makes the transaction abortable,
	// unless ctx is done: then nothing was sent, and a later Commit calls Flush again. In
	// PhaseWork, pass this ctx to Produce and SendOffsets: the transaction is already
	// ending, and rejects work with any other context.
	Flush(ctx context.Context) error
	// Discard is called before Abort. It drops unsent work and waits for in-flight
	// requests.
	Discard(ctx context.Context) error
	// Settle is called once for each Enlist with the verdict on the
	// transaction, before the session is in StateReady again. It must do no
	// I/O and call no method of the session.
	Settle(v Verdict)
}

// Phase is the order in which participants are flushed.
type Phase uint8

const (
	// PhaseWork is for applications, which may still produce in Flush.
	PhaseWork Phase = iota
	// PhaseSend is for clients, which send what they have buffered.
	PhaseSend
	// PhaseVerify is for the pre-commit check before EndTxn, such as lock deadlines.
	// Flush is called before each attempt to send a commit, until one may have been sent.
	// It must be quick, and may be called more than once.
	PhaseVerify
	numPhases

	// phaseClaim runs between PhaseWork and PhaseSend, for participants that record what
	// the transaction processed. By then only they can add work.
	phaseClaim
)

// Enlist adds p to the open transaction and returns p's view of it. Calling it again in
// the same transaction returns the same view and keeps the first phase; participants are
// compared with ==, so pass a pointer. It is rejected if no transaction is open, or if
// Commit, Abort or Prepare has begun. It does not block.
func (s *Session) Enlist(p Participant, phase Phase) (*Txn, error) {
	s.hasAppParticipant.Store(true)
	return s.enlist(context.Background(), "enlist", p, phase)
}

// enlist is Enlist as part of the call op; ctx may be one that a PhaseWork Flush was
// given.
func (s *Session) enlist(ctx context.Context, op string, p Participant, phase Phase) (*Txn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := checkEnlistable(p, phase); err != nil {
		return nil, s.newErrorLocked(op, isNeverSent, false, err)
	}
	t := s.txn
	hasOwnTxn := s.state == StateInTransaction && !s.kind.Resumed && t != nil
	if !hasOwnTxn || !t.acceptsLocked(ctx) {
		return nil, s.stateErrorLocked(op)
	}
	return t.joinLocked(p, phase), nil
}

// checkEnlistable returns an error if p or phase is not valid for Enlist.
func checkEnlistable(p Participant, phase Phase) error {
	switch {
	case p == nil:
		return errors.New("the participant is nil")
	case !kgocompat.IsComparable(p):
		return fmt.Errorf("participants are compared with ==, which %T does not allow: pass a pointer", p)
	case phase >= numPhases:
		return fmt.Errorf("unknown phase %d: it must be PhaseWork, PhaseSend or PhaseVerify", phase)
	}
	return nil
}

// joinLocked returns p's view of t, creating it on the first call. s.mu is held.
func (t *transaction) joinLocked(p Participant, phase Phase) *Txn {
	for _, e := range t.participants {
		if e.p == p {
			return e
		}
	}
	e := &Txn{t: t, p: p, phase: phase}
	t.participants = append(t.participants, e)
	return e
}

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
func (t *Txn) ProducerID() int64 { return t.t.ident.ID }

// ProducerEpoch returns the producer epoch of this transaction.
func (t *Txn) ProducerEpoch() int16 { return t.t.ident.Epoch }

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
	key := partition{Topic: topic, Index: part}
	s.mu.Lock()
	if !tx.isUnsealedLocked() || tx.ctx.Err() != nil {
		defer s.mu.Unlock()
		return 0, s.stateErrorLocked("own")
	}
	o, owned := tx.owners[key]
	mayBeSameTopic := o.id == topicID || o.id == noTopicID || topicID == noTopicID
	switch {
	case owned && o.by != t && mayBeSameTopic:
		defer s.mu.Unlock()
		return 0, s.newErrorLocked("own", isNeverSent, false, fmt.Errorf("partition %d of topic %q: %w", part, topic, ErrPartitionOwned))
	case !owned || o.id != topicID: // the partition is new to the transaction, or its topic was recreated
		o = ownership{by: t, id: topicID}
		ownerMaps.Set(&tx.owners, key, o)
		tx.hasWork = true
		tx.warnOfOwnOutputLocked(topic)
	}
	markers := s.markers
	s.mu.Unlock()

	if err := markers.Wait(ctx, tx.ctx); err != nil {
		return 0, s.newError("own", isNeverSent, false, err)
	}
	if err := tx.admitPartition(ctx, "own", key, o.registered); err != nil {
		return 0, err
	}
	if !tx.tv2() && !o.registered {
		if err := tx.register(ctx, key); err != nil {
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
		ownerMaps.Set(&tx.owners, key, o)
	}
	return s.seqs[key], nil
}

// Advance tells the session that the partition's leader has accepted this many records
// from this participant. The next batch gets the sequence number after them, in this
// transaction and, before transaction version 2, in the next.
func (t *Txn) Advance(topic string, _ [16]byte, part, records int32) {
	tx, s := t.t, t.t.s
	key := partition{Topic: topic, Index: part}
	s.mu.Lock()
	defer s.mu.Unlock()
	if tx.isOverLocked() || records < 0 {
		return
	}
	tx.setRegisteredLocked()
	tx.ledger.Accepted(key)
	next := (int64(s.seqs[key]) + int64(records)) % (math.MaxInt32 + 1) // sequence numbers wrap from MaxInt32 to 0
	sequenceMaps.Set(&s.seqs, key, int32(next))
}

// Wrote reports an acknowledged record of this transaction. The first one becomes the
// witness in PreparedTxn and Outcome. Report the first record of each batch, if you
// can: the session uses their offsets to distinguish a lost marker from another
// producer's open transaction.
func (t *Txn) Wrote(topic string, part int32, offset int64) {
	tx, s := t.t, t.t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if tx.stage == stageEnded || offset < 0 {
		return
	}
	key := partition{Topic: topic, Index: part}
	tx.ledger.WroteAt(key, offset)
	followsClaim := tx.isClaimLogLocked(tx.witness.Topic) && !tx.isClaimLogLocked(topic)
	switch {
	case tx.witness.Topic == "":
		tx.witness = tx.recordAtLocked(key, offset)
	case followsClaim && tx.firstOutput == nil:
		tx.firstOutput = new(tx.recordAtLocked(key, offset))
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
// committed. The error determines whether the session can abort and continue, or is
// fenced: see the [retry table]. Fail is ignored after the last Flush, and once the
// transaction has ended. It may block for up to 2 s while it queries the coordinator
// for a new owner.
//
// [retry table]: https://github.com/ktxn/ktxn/blob/main/docs/internals/retries.md
func (t *Txn) Fail(err error) {
	tx, s := t.t, t.t.s
	if err == nil {
		err = errors.New("a participant reported a failure without an error")
	}
	s.mu.Lock()
	defer s.unlockAndNotify()
	if tx.isOverLocked() {
		return
	}
	var e *Error
	hasError := errors.As(err, &e) && e != nil
	if hasError && e.MaybeSent {
		tx.setWorkInDoubtLocked()
	}
	if tx.stage == stageSealed {
		return
	}
	who := owner.Unclear
	if hasError && e.flags&isClassified != 0 { // the error is the session's own, so the owner was already checked
		if e.flags&isFenced != 0 {
			who = owner.Other
		}
	} else {
		who = s.ownerAfterProduceLocked(tx, err)
		if tx.stage == stageEnded { // Close has ended it during the lookup
			return
		}
	}
	_ = s.failLocked("produce", int16(kmsg.Produce), unwrapProduceError(err), who) // the next call returns it
}

// unwrapProduceError returns the cause of an Error that a producer has built, or that names "produce" as its
// call. failLocked wraps that cause again, and the text would otherwise say everything twice. Any other error
// is returned as it is.
func unwrapProduceError(err error) error {
	e, ok := err.(*Error) //nolint:errorlint // only the outermost error
	if !ok || e == nil || e.Err == nil {
		return err
	}
	if e.flags&isClassified == 0 || e.Op == "produce" {
		return e.Err
	}
	return err
}

// ownerMaps and sequenceMaps recycle the maps in transaction.owners and Session.seqs.
var (
	ownerMaps    coordinator.PartitionMaps[ownership]
	sequenceMaps coordinator.PartitionMaps[int32]
)
