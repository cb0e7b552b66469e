package txntest

import (
	"cmp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Types of acknowledgement in ShareFetch and ShareAcknowledge.
const (
	ackGap int8 = iota
	ackAccept
	ackRelease
	ackReject
	ackRenew
)

// sharePart names a partition of a share group.
type sharePart struct {
	topic     [16]byte
	partition int32
}

// ackBatch acknowledges the offsets from first to last, with one type for all or one
// for each.
type ackBatch struct {
	first, last int64
	types       []int8
}

func (b ackBatch) typeAt(offset int64) int8 {
	if len(b.types) == 1 {
		return b.types[0]
	}
	return b.types[offset-b.first]
}

// partAcks are the acknowledgements of one partition, in the order of the request.
type partAcks struct {
	sharePart
	batches []ackBatch
}

// shareTxn is the identity of a transaction.
type shareTxn struct {
	producerID int64
	epoch      int16
}

// shareLock is the lock of a record that a member has acquired.
type shareLock struct {
	member     string
	node       int32 // the leader that granted the lock
	deadline   time.Time
	deliveries int16
	fetched    span     // the offsets that were first delivered together with the record
	txn        shareTxn // if it is staged
	staged     int8     // ackAccept or ackReject once it is staged (TX_PENDING in KIP-1289)
}

// shareOp is the acknowledgement to send to kfake for a record that is no
// longer locked.
type shareOp struct {
	sharePart
	node       int32
	offset     int64
	deliveries int16
	ack        int8 // ackAccept, ackReject or ackRelease
}

// shareLocks holds one share group's locks: the records that members have
// acquired, and which of them are staged in a transaction. It does no I/O;
// shareGroup.apply executes the operations that its methods return.
type shareLocks struct {
	held  bool // LocksHeld: a staged record stays locked until its transaction ends
	parts map[sharePart]map[int64]shareLock
	txns  map[shareTxn]struct{} // open transactions with staged acknowledgements

	released map[sharePart]map[int64]releasedRecord // the records that were released and not acquired since
}

func newShareLocks(held bool) *shareLocks {
	return &shareLocks{
		held: held, parts: make(map[sharePart]map[int64]shareLock), txns: make(map[shareTxn]struct{}),
		released: make(map[sharePart]map[int64]releasedRecord),
	}
}

// acquire locks records that kfake has given to a member. It replaces a lock that is
// still there: kfake would not have given the record out if it were locked.
func (s *shareLocks) acquire(part sharePart, first, last int64, lock shareLock) {
	locks := s.parts[part]
	if locks == nil {
		locks = make(map[int64]shareLock)
		s.parts[part] = locks
	}
	released := s.released[part]
	for offset := first; offset <= last; offset++ {
		if r, ok := released[offset]; ok {
			lock.fetched = r.fetched
			delete(released, offset)
		}
		locks[offset] = lock
	}
}

// checkAcks returns an error code if member acknowledges a record that another member
// has acquired, or that is staged. kfake checks the rest: records that nobody has
// acquired and, before all others, a batch that goes beyond end, the offset after the
// last record that was ever acquired.
func (s *shareLocks) checkAcks(member string, acks partAcks, end int64) (code int16) {
	for i, batch := range acks.batches {
		if batch.last >= end {
			return 0
		}
		s.eachIn(partAcks{acks.sharePart, acks.batches[i : i+1]}, func(_ ackBatch, _ int64, lock shareLock) {
			if lock.member != member || lock.staged != 0 {
				code = kerr.InvalidRecordState.Code
			}
		})
		if code != 0 {
			return code
		}
	}
	return 0
}

// ack updates the locks after kfake has accepted acknowledgements: a renewed lock lasts until
// deadline, and the others are removed.
func (s *shareLocks) ack(acks partAcks, deadline time.Time) {
	locks := s.parts[acks.sharePart]
	s.eachIn(acks, func(batch ackBatch, offset int64, lock shareLock) {
		if batch.typeAt(offset) == ackRelease {
			s.noteRelease(acks.sharePart, offset, lock)
		}
		if batch.typeAt(offset) != ackRenew {
			s.remove(acks.sharePart, offset)
			return
		}
		lock.deadline = deadline
		locks[offset] = lock
	})
}

// checkBatches returns a broker's error code for malformed acknowledgements, or 0.
// maxType is the highest type that the request may have.
func checkBatches(batches []ackBatch, maxType int8) int16 {
	prev := int64(-1)
	for _, b := range batches {
		if b.first <= prev || b.last < b.first || len(b.types) == 0 {
			return kerr.InvalidRequest.Code
		}
		if len(b.types) > 1 && int64(len(b.types))-1 != b.last-b.first {
			return kerr.InvalidRequest.Code
		}
		for _, typ := range b.types {
			if typ < 0 || typ > maxType {
				return kerr.InvalidRequest.Code
			}
		}
		prev = b.last
	}
	return 0
}

// checkStaged is checkBatches for acknowledgements in a transaction, which can only
// accept and reject.
func checkStaged(batches []ackBatch) int16 {
	for _, b := range batches {
		for _, typ := range b.types {
			if typ != ackAccept && typ != ackReject {
				return kerr.InvalidRecordState.Code
			}
		}
	}
	return checkBatches(batches, ackReject)
}

// checkStage returns the error code of stage for one partition, without staging anything.
func (s *shareLocks) checkStage(member string, txn shareTxn, acks partAcks) int16 {
	if code := checkStaged(acks.batches); code != 0 {
		return code
	}
	locks := s.parts[acks.sharePart]
	for _, batch := range acks.batches {
		if batch.last-batch.first >= int64(len(locks)) {
			return kerr.InvalidRecordState.Code // more offsets than locks: one of them is not locked
		}
		for offset := batch.first; offset <= batch.last; offset++ {
			lock, ok := locks[offset]
			switch {
			case !ok, lock.member != member:
				return kerr.InvalidRecordState.Code
			case lock.staged != 0 && (lock.txn != txn || lock.staged != batch.typeAt(offset)):
				return kerr.InvalidRecordState.Code
			}
		}
	}
	return 0
}

// stage adds all acknowledgements to the transaction, or none if any returned
// code is nonzero. Staging the same acknowledgement again has no effect.
func (s *shareLocks) stage(member string, txn shareTxn, all []partAcks) (codes []int16) {
	ok := true
	codes = make([]int16, len(all))
	seen := make(map[sharePart]bool, len(all))
	for i, acks := range all {
		codes[i] = s.checkStage(member, txn, acks)
		if seen[acks.sharePart] {
			codes[i] = kerr.InvalidRequest.Code // the two could contradict each other
		}
		seen[acks.sharePart] = true
		ok = ok && codes[i] == 0
	}
	if !ok {
		return codes
	}
	s.txns[txn] = struct{}{}
	for _, acks := range all {
		locks := s.parts[acks.sharePart]
		s.eachIn(acks, func(batch ackBatch, offset int64, lock shareLock) {
			lock.txn, lock.staged = txn, batch.typeAt(offset)
			locks[offset] = lock
		})
	}
	return codes
}

// resolve applies a transaction's outcome to its staged records. On commit they
// are accepted or rejected. On abort they return to the member if it still has
// its share session and the lock has not expired; otherwise they are released.
func (s *shareLocks) resolve(txn shareTxn, commit bool, now time.Time, hasSession func(member string, node int32) bool) []shareOp {
	if !s.hasStaged(txn) {
		return nil
	}
	delete(s.txns, txn)
	return s.sweep(func(part sharePart, offset int64, lock shareLock) (int8, bool) {
		switch {
		case lock.staged == 0 || lock.txn != txn:
			return 0, false
		case commit:
			return lock.staged, true
		case lock.deadline.After(now) && hasSession(lock.member, lock.node):
			lock.txn, lock.staged = shareTxn{}, 0
			s.parts[part][offset] = lock
			return 0, false
		}
		return ackRelease, true
	})
}

// hasStaged reports whether a transaction has staged something in the group.
func (s *shareLocks) hasStaged(txn shareTxn) bool {
	_, ok := s.txns[txn]
	return ok
}

// expire releases the records whose locks have expired.
func (s *shareLocks) expire(now time.Time) []shareOp {
	return s.sweep(func(_ sharePart, _ int64, lock shareLock) (int8, bool) {
		return ackRelease, !lock.deadline.After(now) && !s.isHeld(lock)
	})
}

// nextExpiry returns when the next lock expires, or zero.
func (s *shareLocks) nextExpiry() (next time.Time) {
	for _, locks := range s.parts {
		for _, lock := range locks {
			if !s.isHeld(lock) && (next.IsZero() || lock.deadline.Before(next)) {
				next = lock.deadline
			}
		}
	}
	return next
}

// release releases the records of a member whose share session has ended. in chooses
// the partitions of the session.
func (s *shareLocks) release(member string, in func(part sharePart, node int32) bool) []shareOp {
	return s.sweep(func(part sharePart, _ int64, lock shareLock) (int8, bool) {
		return ackRelease, lock.member == member && !s.isHeld(lock) && in(part, lock.node)
	})
}

// lose releases the locks of a broker that has died, staged or not.
func (s *shareLocks) lose(which func(part sharePart, node int32) bool) []shareOp {
	return s.sweep(func(part sharePart, _ int64, lock shareLock) (int8, bool) {
		return ackRelease, which(part, lock.node)
	})
}

// handOver releases the locks of a broker that no longer leads a partition.
// Held staged records stay locked and move to the new leader, to.
func (s *shareLocks) handOver(to int32, which func(part sharePart, node int32) bool) []shareOp {
	for part, locks := range s.parts {
		for offset, lock := range locks {
			if s.isHeld(lock) && which(part, lock.node) {
				lock.node = to
				locks[offset] = lock
			}
		}
	}
	return s.sweep(func(part sharePart, _ int64, lock shareLock) (int8, bool) {
		return ackRelease, which(part, lock.node) && !s.isHeld(lock)
	})
}

// isHeld reports whether a record stays locked until its transaction ends.
func (s *shareLocks) isHeld(lock shareLock) bool { return s.held && lock.staged != 0 }

// sweep removes the locks selected by take and returns the operations to apply
// in kfake.
func (s *shareLocks) sweep(take func(sharePart, int64, shareLock) (ack int8, ok bool)) (ops []shareOp) {
	for part, locks := range s.parts {
		for offset, lock := range locks {
			if ack, ok := take(part, offset, lock); ok {
				ops = append(ops, shareOp{part, lock.node, offset, lock.deliveries, ack})
				s.remove(part, offset)
				if ack == ackRelease {
					s.noteRelease(part, offset, lock)
				}
			}
		}
	}
	slices.SortFunc(ops, func(a, b shareOp) int {
		return cmp.Or(
			slices.Compare(a.topic[:], b.topic[:]),
			cmp.Compare(a.partition, b.partition),
			cmp.Compare(a.offset, b.offset),
		)
	})
	return ops
}

func (s *shareLocks) remove(part sharePart, offset int64) {
	delete(s.parts[part], offset)
	if len(s.parts[part]) == 0 {
		delete(s.parts, part)
	}
}

// eachIn calls f for each locked record in acks. A batch may span far more
// offsets than are locked, so eachIn iterates over the smaller of the two sets.
func (s *shareLocks) eachIn(acks partAcks, f func(ackBatch, int64, shareLock)) {
	locks := s.parts[acks.sharePart]
	for _, batch := range acks.batches {
		if batch.last-batch.first >= int64(len(locks)) {
			for offset, lock := range locks {
				if offset >= batch.first && offset <= batch.last {
					f(batch, offset, lock)
				}
			}
			continue
		}
		for offset := batch.first; offset <= batch.last; offset++ {
			if lock, ok := locks[offset]; ok {
				f(batch, offset, lock)
			}
		}
	}
}
