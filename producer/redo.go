package producer

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/txn/spans"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// Errors of [Redo], to use with errors.Is.
var (
	// ErrNotRedoable means that a PreparedTxn has no valid Spans. A transaction with offsets or share
	// acknowledgements needs no Redo, because its input is delivered again. For any other, produce the records from
	// their source. That applies to a text that begins with ktxn1, to a PreparedTxn that was not returned by Prepare, and to a
	// transaction that was written without this package, or to a broker that does not report every batch's offset.
	ErrNotRedoable = errors.New("the PreparedTxn does not say where its records lie: if the transaction has offsets or share " +
		"acknowledgements, its input is delivered again; otherwise, as for a ktxn1 text, produce its records from their source")
	// ErrNotAborted means that a partition does not show the transaction as aborted. It is committed or still open,
	// or its abort marker is late or lost. Keep the saved value, and commit it again later.
	ErrNotAborted = spans.ErrNotAborted
)

// RecordsGoneError is the error of [Redo] if Kafka no longer has every record of the transaction. No retry can succeed.
// It does not show that the transaction was aborted; only Commit does.
//
// Topic and Partition name one partition that lacks records. Cause is "retention", "compaction", or "recreation" if the
// topic was deleted and recreated.
type RecordsGoneError = spans.GoneError

// Redo adds the records of an aborted transaction to the open transaction of s. Use it when the Commit of a saved
// transaction is [txnsession.IsNotCommitted], as after its timeout. Kafka still has the aborted records, so you need
// no other copy of them:
//
//	redone, err := pool.Prepare(ctx, func(ctx context.Context, s *txnsession.Session) error {
//		return producer.Redo(ctx, s, aborted)
//	})
//
// Then replace the saved value with redone, provided that it has not changed, and commit redone. Otherwise another
// process was first, so abort redone. Kafka does not remember a Redo: if you commit two copies of a
// transaction, consumers see its records twice.
//
// Redo first proves that every partition shows the transaction as aborted. The copies keep their partition, order, key,
// value, headers and timestamp, and land behind whatever was written meanwhile. Redo returns once the brokers have
// acknowledged them all. It does nothing for an empty transaction.
//
// After any error, the open transaction can only be aborted, so a partial copy is never committed. The cause may be
// [ErrNotRedoable], [ErrNotAborted], a [*RecordsGoneError], or kerr.TopicAuthorizationFailed: Redo needs READ and WRITE on
// the topics. It fails with [txnsession.ErrState] if s has no open transaction. It also fails if ctx is done, or if a
// partition cannot be read for a minute; you can then try again in another transaction.
//
// s may have any transactional ID. Redo uses the compression and buffer limits of its producers, or the defaults if it has
// none, and buffers at most about 8 MiB. If a record fits its topic only with another codec than the default, first call
// [For] with that kgo.ProducerBatchCompression.
//
// Brokers and the netclient's hooks treat a copy like any new record. So a topic with LogAppendTime gives it a new
// timestamp, and a tracing hook replaces its own header.
func Redo(ctx context.Context, s *txnsession.Session, aborted txnsession.PreparedTxn) error {
	const op = "redo"
	if s == nil {
		return newError(op, nil, errNilSession)
	}
	r := &redo{session: s}
	txn, err := door.Of(s).EnlistAs(ctx, op, r)
	if err != nil {
		return err
	}
	if err := r.run(ctx, aborted); err != nil {
		if r.isOver.Load() {
			err = errRedoOutlived
		}
		txn.Fail(err)
		return newError(op, s, err)
	}
	r.isComplete.Store(true)
	return nil
}

// redo is one call of Redo. As a participant, it keeps the copy whole if another goroutine ends the transaction
// meanwhile: a commit fails, and the next transaction gets none of the remaining records.
type redo struct {
	session *txnsession.Session

	isComplete atomic.Bool // every record is written
	isOver     atomic.Bool // the transaction has ended
}

var (
	errRedoIncomplete = errors.New("a call of Redo has not returned; wait for it before you end the transaction")
	errRedoOutlived   = fmt.Errorf("the transaction has ended before the copy was complete: %w", txnsession.ErrState)
)

func (r *redo) Flush(context.Context) error {
	if !r.isComplete.Load() {
		return errRedoIncomplete
	}
	return nil
}

func (*redo) Discard(context.Context) error { return nil }

func (r *redo) Settle(txnsession.Verdict) { r.isOver.Store(true) }

// IsLate and IsContinuedByAcquire make r a writer.Request.
func (r *redo) IsLate(context.Context) bool { return r.isOver.Load() }

func (*redo) IsContinuedByAcquire() bool { return false }

func (r *redo) run(ctx context.Context, aborted txnsession.PreparedTxn) error {
	switch {
	case aborted.Empty:
		return nil
	case aborted.Spans == "":
		return ErrNotRedoable
	}
	all, err := spans.Parse(aborted.Spans)
	if err != nil {
		return fmt.Errorf("%w: %w", err, ErrNotRedoable)
	}
	source := spans.Txn{
		Client:   door.Of(r.session.Client()),
		Identity: coordinator.Identity{ID: aborted.ProducerID, Epoch: aborted.ProducerEpoch},
		Spans:    all,
	}
	if err := spans.ProveAborted(ctx, source); err != nil {
		return err
	}
	w, err := writer.For(r.session, nil)
	if err != nil {
		return err
	}
	out := w.Copier(r)
	if err := spans.Read(ctx, source, func(records []*kgo.Record) error { return out.Copy(ctx, records) }); err != nil {
		return err
	}
	return out.Flush(ctx)
}
