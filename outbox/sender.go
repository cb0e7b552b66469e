package outbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/writer"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// sender writes a relay's Kafka transactions. After an error, it must be closed.
type sender struct {
	session        *txnsession.Session
	rows, receipts *producer.Producer
	propagator     Propagator
	last           identity // after the last commit
}

type identity struct {
	producerID int64
	epoch      int16
}

// newSender does no I/O.
func (r *Relay) newSender() (*sender, error) {
	session, err := txnsession.New(r.nc, r.name, txnsession.TransactionTimeout(r.cfg.timeout))
	if err != nil {
		return nil, err
	}
	s := &sender{session: session, propagator: r.propagator}
	if s.rows, err = producer.New(session, r.cfg.producerOpts...); err == nil {
		own := []kgo.ProducerOpt{kgo.DefaultProduceTopic(r.name), kgo.RecordPartitioner(kgo.ManualPartitioner())}
		s.receipts, err = producer.New(session, slices.Concat(r.cfg.producerOpts, own)...)
	}
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// close tries to abort an open transaction, for which consumers would wait. It does not try long,
// because the next Initialize aborts it too.
func (s *sender) close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = s.session.Close(ctx)
	for _, p := range []*producer.Producer{s.rows, s.receipts} {
		if p != nil {
			_ = p.Close(ctx)
		}
	}
}

func (s *sender) identity() identity {
	return identity{s.session.ProducerID(), s.session.ProducerEpoch()}
}

// startKey is not a box's key, so that compaction does not replace its last receipt with a start record.
const startKey = "start"

// start fences all earlier relays and commits a record. Every receipt of theirs has a lower offset.
//
// A predecessor's aborted transaction was for some of the pending topics. If Kafka has lost a marker there,
// it is repaired first: after this commit, a successor would take the transaction for committed.
func (s *sender) start(ctx context.Context, pending []string) (offset int64, _ error) {
	if err := s.session.Initialize(ctx); err != nil {
		return 0, err
	}
	door.Of(s.session).PredecessorWrote(pending)
	if err := s.session.Begin(ctx); err != nil {
		return 0, err
	}
	return s.commit(ctx, &kgo.Record{Key: []byte(startKey), Value: []byte{receiptVersion}}, nil)
}

var errReinitialized = errors.New("the session was initialized again, so another relay may have worked in between")

// send commits rows together with their receipt (rule 2), and returns the progress once they are deleted.
func (s *sender) send(ctx context.Context, at progress, rows []row) (progress, error) {
	if err := s.session.Begin(ctx); err != nil {
		return at, err
	}
	// If the coordinator has forgotten the ID, Begin can take it back from a successor without an error.
	if s.identity() != s.last {
		return at, errReinitialized
	}
	value := receipt{at.batch + 1, idsOf(rows)}.encode()
	offset, err := s.commit(ctx, &kgo.Record{Key: []byte(at.box), Value: value}, rows)
	return progress{at.box, at.batch + 1, offset}, err
}

func idsOf(rows []row) []rowID {
	ids := make([]rowID, len(rows))
	for i := range rows {
		ids[i] = rows[i].rowID
	}
	return ids
}

// commit produces a record in the receipts' topic along with rows, and returns its offset. If some record
// was at fault, the error is a *recordError.
func (s *sender) commit(ctx context.Context, own *kgo.Record, rows []row) (offset int64, _ error) {
	var mu sync.Mutex // promises may outlast a Commit that times out
	failed := make(map[*kgo.Record]error)
	written := make([]*kgo.Record, 0, len(rows)+1)
	promise := func(r *kgo.Record, err error) {
		mu.Lock()
		defer mu.Unlock()
		if err == nil {
			written = append(written, r)
		} else if !writer.Dropped(err) {
			failed[r] = err
		}
	}
	s.receipts.Produce(ctx, own, promise)
	for i := range rows {
		r := &rows[i].record
		if s.propagator != nil {
			r.Context = s.propagator.ExtractTrace(ctx, r) //nolint:fatcontext // each record has its own
		}
		s.rows.Produce(ctx, r, promise)
	}
	if err := s.session.Commit(ctx); err != nil {
		_ = s.rows.Flush(ctx) // Commit does not wait for the promises of a transaction that has failed
		mu.Lock()
		defer mu.Unlock()
		if ctx.Err() != nil && slices.Contains(written, own) {
			return 0, &stalledError{unwrittenTopics(rows, written), err}
		}
		return 0, blame(err, failed, own, rows)
	}
	if s.last = s.identity(); own.Offset < 0 {
		return 0, errors.New("the broker has not reported the offset of the receipt")
	}
	return own.Offset, nil
}

// stalledError is a transaction that ran out of time although its receipt was written.
type stalledError struct {
	topics []string // those with rows that were not
	err    error
}

func (e *stalledError) Error() string { return e.err.Error() }
func (e *stalledError) Unwrap() error { return e.err }

func unwrittenTopics(rows []row, written []*kgo.Record) []string {
	isWritten, topics := make(map[*kgo.Record]bool), make(map[string]bool)
	for _, r := range written {
		isWritten[r] = true
	}
	for i := range rows {
		if !isWritten[&rows[i].record] {
			topics[rows[i].topic] = true
		}
	}
	return slices.Collect(maps.Keys(topics))
}

// recordError is a transaction that failed in some of its rows, from first to last, or else in the receipt.
type recordError struct {
	isReceipt   bool
	first, last int
	err         error
}

func (e *recordError) Error() string { return e.err.Error() }
func (e *recordError) Unwrap() error { return e.err }

func blame(err error, failed map[*kgo.Record]error, own *kgo.Record, rows []row) error {
	if !txnsession.IsNotCommitted(err) && !txnsession.IsAbortable(err) {
		return err
	}
	if cause := failed[own]; isRejection(cause) || isTopicFailure(cause) {
		return &recordError{isReceipt: true, err: fmt.Errorf("writing to the receipts' topic: %w", cause)}
	}
	var found *recordError
	for i := range rows {
		switch cause := failed[&rows[i].record]; {
		case !isRejection(cause) && !isTopicFailure(cause):
		case found == nil:
			found = &recordError{first: i, last: i, err: cause}
		default:
			found.last = i
		}
	}
	if found == nil {
		return err
	}
	return found
}
