package outbox

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// sender writes a relay's Kafka transactions. After an error, it must be closed.
type sender struct {
	session        *txnsession.Session
	rows, receipts *producer.Producer
	writer         *writer.Writer // the session's writer, which both producers share
	receiptsTopic  string
	propagator     Propagator
	last           identity // the session's identity after its last commit
}

type identity struct {
	producerID int64
	epoch      int16
}

// newSender creates a session with producers for rows and for receipts. It does no I/O.
func (r *Relay) newSender() (*sender, error) {
	session, err := txnsession.New(r.nc, r.name, txnsession.TransactionTimeout(r.cfg.timeout))
	if err != nil {
		return nil, err
	}
	s := &sender{session: session, receiptsTopic: r.name, propagator: r.propagator}
	s.rows, err = producer.New(session, r.cfg.producerOpts...)
	if err == nil {
		own := []kgo.ProducerOpt{kgo.DefaultProduceTopic(r.name), kgo.RecordPartitioner(kgo.ManualPartitioner())}
		s.receipts, err = producer.New(session, slices.Concat(r.cfg.producerOpts, own)...)
	}
	if err == nil {
		s.writer, err = writer.For(session, nil)
	}
	if err != nil {
		s.close()
		return nil, err
	}
	s.writer.RequireAllRecords() // rule 2 in relay.go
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

// awaitMarkers waits for as long as the next transaction's first record would.
func (s *sender) awaitMarkers(ctx context.Context) { door.Of(s.session).AwaitMarkers(ctx) }

var errReinitialized = errors.New("the session was initialized again, so another relay may have worked in between")

// begin begins a transaction, and fails with errReinitialized if that has changed the session's identity
// (rule 4 in relay.go).
func (s *sender) begin(ctx context.Context) error {
	if err := s.session.Begin(ctx); err != nil {
		return err
	}
	// If the coordinator has forgotten the ID, Begin can take it back from a successor without an error.
	if s.identity() != s.last {
		return errReinitialized
	}
	return nil
}

// send commits rows together with their receipt (rule 2), and returns the progress once they are deleted.
func (s *sender) send(ctx context.Context, at progress, rows []row) (progress, error) {
	if err := s.begin(ctx); err != nil {
		return at, err
	}
	value := receipt{at.batch + 1, idsOf(rows)}.encode()
	offset, err := s.commit(ctx, &kgo.Record{Key: []byte(at.box), Value: value}, rows)
	return progress{at.box, at.batch + 1, offset}, err
}

// sift is like send, but commits without the rows that cannot be sent, and sets their err (rule 13). It takes
// longer, because the receipt must wait for the result of every row.
func (s *sender) sift(ctx context.Context, at progress, rows []row) (progress, error) {
	if err := s.begin(ctx); err != nil {
		return at, err
	}
	holdBack(rows)
	res := newResults(len(rows))
	s.writer.Expect(s.receiptsTopic)
	stopSifting := s.writer.Sift()
	release := s.writer.Gather()
	s.produce(ctx, rows, res)
	release()
	err := s.rows.Flush(ctx)
	stopSifting() // a rejected receipt must fail the transaction
	written, failed := res.snapshot()
	if err != nil || ctx.Err() != nil {
		return at, &stalledError{unwrittenTopics(rows, written), cmp.Or(err, ctx.Err())}
	}
	if err := s.session.Err(); err != nil {
		maps.DeleteFunc(failed, func(_ *kgo.Record, cause error) bool { return isRejection(cause) })
		return at, blame(err, failed, nil, rows)
	}
	for i := range rows {
		r := &rows[i]
		switch {
		case r.err != nil, written[&r.record]:
			// The row was left out, or is part of the transaction.
		case isRejection(failed[&r.record]):
			r.err = failed[&r.record]
		default:
			r.err = errHeldBack
		}
	}
	own := &kgo.Record{Key: []byte(at.box), Value: receipt{at.batch + 1, idsOf(rows)}.encode()}
	offset, err := s.commit(ctx, own, nil)
	return progress{at.box, at.batch + 1, offset}, err
}

// idsOf returns the IDs of the rows that have no error.
func idsOf(rows []row) []rowID {
	ids := make([]rowID, 0, len(rows))
	for i := range rows {
		if rows[i].err == nil {
			ids = append(ids, rows[i].rowID)
		}
	}
	return ids
}

// produce produces the records of the rows that have no error. Their promises report to res.
func (s *sender) produce(ctx context.Context, rows []row, res *results) {
	promise := res.add
	for i := range rows {
		if rows[i].err != nil {
			continue
		}
		r := &rows[i].record
		if s.propagator != nil {
			r.Context = s.propagator.ExtractTrace(ctx, r) //nolint:fatcontext // each record has its own
		}
		s.rows.Produce(ctx, r, promise)
	}
}

// commit produces own in the receipts' topic along with rows, commits the transaction, and returns the offset of own.
// If some record was at fault, the error is a *recordError.
func (s *sender) commit(ctx context.Context, own *kgo.Record, rows []row) (offset int64, _ error) {
	res := newResults(len(rows) + 1)
	release := s.writer.Gather()
	s.receipts.Produce(ctx, own, res.add)
	s.produce(ctx, rows, res)
	release()
	if err := s.session.Commit(ctx); err != nil {
		_ = s.rows.Flush(ctx) // Commit does not wait for the promises of a transaction that has failed
		written, failed := res.snapshot()
		if ctx.Err() != nil && written[own] {
			return 0, &stalledError{unwrittenTopics(rows, written), err}
		}
		return 0, blame(err, failed, own, rows)
	}
	s.last = s.identity()
	if own.Offset < 0 {
		return 0, errors.New("the broker has not reported the offset of the receipt")
	}
	return own.Offset, nil
}
