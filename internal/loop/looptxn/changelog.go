package looptxn

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// WriteChangelog writes a table's records in the open transaction.
func (t *Transactions) WriteChangelog(ctx context.Context, txn *changelog.Txn) {
	writeChangelog(ctx, t.Session(), txn)
}

// WriteChangelog writes a table's records ahead.
func (n *nextTransaction) WriteChangelog(ctx context.Context, txn *changelog.Txn) {
	writeChangelog(ctx, n.producer.TransactionSession(), txn)
}

// writeChangelog produces a table's records in a session's transaction. It reports to txn only the errors that are a
// record's own.
func writeChangelog(ctx context.Context, s *txnsession.Session, txn *changelog.Txn) {
	w, _ := writer.For(s, nil) // only options can conflict
	// The user's partitioner and topic would send a value to a partition whose owner does not have its key.
	src := w.Source(writer.SourceOptions{Partitioner: kgo.ManualPartitioner()})
	txn.Write(func(records []kgo.Record, done func(*kgo.Record, error)) {
		promise := func(r *kgo.Record, err error) {
			if err == nil || isOwnFault(err) {
				done(r, err)
			}
		}
		for i := range records {
			src.Produce(ctx, &records[i], promise, true)
		}
	})
}
