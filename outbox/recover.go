package outbox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/wait"
)

// The state always names a receipt that must exist. Otherwise a relay whose topic was deleted, or that
// is connected to the wrong cluster, would find no receipts and conclude that no row was sent. A new
// outbox therefore commits an empty receipt before its first rows, and compaction removes a receipt
// only in favor of a later one. Either mistake then shows as a gap.
//
// Reset starts over with a new key for the receipts, and a position of -1 that the next relay replaces
// with the topic's end. If the database is then restored to before the Reset, it has the old key again,
// and rows that were sent under the new one. So recovery also deletes the rows of receipts with other
// keys.

// sendingWorker is a worker with one Kafka session, from its recovery to its first failure.
type sendingWorker struct {
	*worker
	sender   *sender
	at       progress             // what the state table should hold
	writable map[string]time.Time // when a lookup last found each topic writable
	ahead    *pageAhead           // the page that was read ahead for the next poll, or nil
}

// recover deletes the rows that earlier sessions have sent. The order matters (rule 3 in relay.go): receipts read
// before the start record is committed could lack a predecessor's last one. If recover returns neither isReady nor an
// error, the caller must start another session.
func (s *sendingWorker) recover(ctx context.Context) (isReady bool, _ error) {
	stored, err := s.readOwnState(ctx)
	if err != nil {
		return false, err
	}
	start, err := s.start(ctx)
	if err != nil {
		return false, err
	}
	if stored.position == unpositioned {
		// Another relay may have set it since, and written receipts. So none is written until it has been read.
		return false, s.step(ctx, opDelete, func(ctx context.Context) error { return s.store.setFirstPosition(ctx, stored.box, start) })
	}
	s.at = stored
	err = s.replay(ctx, start)
	if errors.Is(err, ErrReceiptsLost) {
		// The state may be older than the receipts only because this process was frozen (rule 8).
		now, readErr := s.readOwnState(ctx)
		if readErr != nil || now != stored {
			return false, readErr
		}
	}
	if err != nil {
		return false, err
	}
	s.update(func() { s.stats.Recoveries++ })
	if behind := s.at.batch - stored.batch; behind > 1 { // a crash leaves at most one
		s.log(kgo.LogLevelWarn, "the database was behind the receipts, as after a restore or failover; rows that were sent already have been deleted", "batches", behind)
	}
	if s.at.batch == 0 {
		// From now on the state names a receipt that must be there, which reveals a deleted topic.
		if err := s.sendAndDelete(ctx, nil, false); err != nil {
			return false, err
		}
	}
	return true, nil
}

// start takes over the transactional ID, and returns the offset of the start record.
func (s *sendingWorker) start(ctx context.Context) (offset int64, _ error) {
	var pending []string // the topics of the rows that the predecessor may have been sending
	depth := s.cfg.grownBatchSize
	if s.isTakeover { // the predecessor may have passed over many rows that wait
		depth = 1_000_000
	}
	err := s.step(ctx, opSelect, func(ctx context.Context) (err error) {
		pending, err = s.store.firstTopics(ctx, s.floor.start(), depth)
		return err
	})
	if err != nil {
		return 0, err
	}
	err = s.step(ctx, opRecover, func(ctx context.Context) (err error) {
		if err := s.ensureReceiptsTopic(ctx); err != nil {
			return err
		}
		if len(pending) > 0 {
			select {
			case <-s.tc.RefreshTopics(pending...):
			case <-ctx.Done():
			}
		}
		offset, err = s.sender.start(ctx, pending)
		return err
	})
	if err == nil {
		s.isTakeover = false
	}
	return offset, err
}

// readOwnState returns the stored progress. It fails if the lease is lost, since Initialize would otherwise fence the
// relay that holds it.
func (s *sendingWorker) readOwnState(ctx context.Context) (at progress, _ error) {
	err := s.step(ctx, opLease, func(ctx context.Context) error {
		if err := s.store.checkConnection(ctx); err != nil {
			return err
		}
		st, err := s.store.readState(ctx, s.name)
		at = st.progress
		if err == nil && st.owner != s.owner {
			return errLeaseLost
		}
		return err
	})
	return at, err
}

// replay applies the committed receipts from the stored position to the start record.
func (s *sendingWorker) replay(ctx context.Context, start int64) error {
	var receipts *query.Snapshot
	err := s.step(ctx, opRecover, func(ctx context.Context) (err error) {
		receipts, err = s.awaitStable(ctx, start)
		return err
	})
	if err != nil {
		return err
	}
	sequence := receiptSequence{at: s.at, isAnchored: s.at.batch == 0}
	// The start record is read too. Otherwise a missing READ ACL would not show until the first restart.
	for offset := max(s.at.position, receipts.Partitions[0].Start); offset <= start; {
		var records []*kgo.Record
		err := s.step(ctx, opRecover, func(ctx context.Context) (err error) {
			records, offset, err = receipts.Fetch(ctx, 0, offset)
			return err
		})
		if err != nil {
			return err
		}
		for i, record := range records {
			if err := sequence.add(record, start); err != nil {
				return s.fail(opRecover, err)
			}
			hasNothingToApply := sequence.at == s.at && len(sequence.rows) == 0
			// After a restore, one fetch lists more rows than the database may delete in time.
			mayCollectMore := len(sequence.rows) < s.cfg.batchSize && i < len(records)-1
			if hasNothingToApply || mayCollectMore {
				continue
			}
			if err := s.delete(ctx, sequence.rows, sequence.at); err != nil {
				return err
			}
			s.update(func() { s.stats.RecoveredRows += int64(len(sequence.rows)) })
			sequence.rows = sequence.rows[:0]
		}
	}
	if !sequence.isAnchored {
		return s.fail(opRecover, lostf("the topic has no receipt %d at offset %d and no later one, as if it had been deleted", s.at.batch, s.at.position))
	}
	return nil
}

// awaitStable waits until read_committed consumers can see an offset of the receipts' topic.
func (s *sendingWorker) awaitStable(ctx context.Context, offset int64) (*query.Snapshot, error) {
	for attempt := 1; ; attempt++ {
		receipts, err := query.TakeSnapshot(ctx, s.tc, s.name)
		if err != nil {
			return nil, err
		}
		if len(receipts.Partitions) > 0 && receipts.Partitions[0].End > offset {
			return receipts, nil
		}
		if !wait.Doubling(5*time.Millisecond, 50*time.Millisecond).Sleep(ctx, attempt) {
			return nil, fmt.Errorf("%w: an open transaction hides the last receipts; run ktxn hanging %s", context.Cause(ctx), s.name)
		}
	}
}

// receiptSequence checks that no receipt is missing, and collects their rows.
type receiptSequence struct {
	// at is the progress once rows are deleted.
	at progress
	// rows holds the rows of the receipts that have been added and not yet applied.
	rows []rowID
	// isAnchored is true once the receipt of the stored batch has been read. Compaction removes that only in
	// favor of a later one, so the next is as good.
	isAnchored bool
}

// add processes the next record of the receipts' topic, and fails if a receipt is missing before it. It ignores the
// records from the offset end on, which are the start record and those of a successor.
func (q *receiptSequence) add(record *kgo.Record, end int64) error {
	if record.Offset >= end {
		return nil
	}
	r, err := decodeReceipt(record.Value)
	if string(record.Key) != q.at.box {
		// The database may have been restored to before a Reset. Otherwise, no nonce matches.
		if q.at.batch > 0 && err == nil {
			q.rows = append(q.rows, r.rows...)
		}
		return nil
	}
	switch {
	case errors.Is(err, ErrVersion):
		return fmt.Errorf("offset %d: %w", record.Offset, err)
	case err != nil:
		return lostf("the receipt at offset %d cannot be read: %w", record.Offset, err)
	case r.batch == q.at.batch+1:
		q.at.batch = r.batch
		q.at.position = record.Offset
		q.rows = append(q.rows, r.rows...)
	case r.batch != q.at.batch || q.isAnchored:
		return lostf("receipt %d is followed by %d, at offset %d", q.at.batch, r.batch, record.Offset)
	}
	q.isAnchored = true
	return nil
}

func lostf(format string, args ...any) error {
	return fmt.Errorf("%w: %w; check that this is the right cluster and database, or stop the relays and call Reset, which sends all rows in the table", ErrReceiptsLost, fmt.Errorf(format, args...))
}
