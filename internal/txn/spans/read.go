package spans

import (
	"context"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/query"
)

// Read calls use with each batch of t, in the order of each partition. It stops at the first error, its own or that of
// use, and returns nil only if it has found every record.
//
// Partitions are fetched concurrently. But use runs in the caller's goroutine, and only its batch is decoded, since a
// small response can hold very many records.
func Read(ctx context.Context, t Txn, use func([]*kgo.Record) error) error {
	type fetched struct {
		from  *log
		batch *query.Batch
	}
	ctx, cancel := context.WithCancel(ctx)
	batches := make(chan fetched)
	var fetchErr error // set before batches is closed
	var fetching sync.WaitGroup
	defer fetching.Wait()
	defer cancel()
	fetching.Go(func() {
		defer close(batches)
		fetchErr = t.eachLog(ctx, func(ctx context.Context, l *log) error {
			return l.eachBatch(ctx, func(b *query.Batch) error {
				select {
				case batches <- fetched{l, b}:
					return nil
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			})
		})
	})
	for f := range batches {
		records, err := f.from.decode(f.batch)
		if err != nil {
			return err
		}
		if err := use(records); err != nil {
			return err
		}
	}
	return fetchErr
}

// eachBatch calls use with the transaction's batches in the span.
func (l *log) eachBatch(ctx context.Context, use func(*query.Batch) error) error {
	found := int64(0)
	for offset := l.First; offset <= l.Last; {
		rp, err := l.reader.BatchesFrom(ctx, l.Partition, offset)
		if err != nil {
			return l.explain(ctx, offset, err)
		}
		for b := range query.Batches(rp.RecordBatches) {
			offset = b.NextOffset()
			switch {
			case l.hasMarker(b) && b.FirstOffset < l.Last: // the proof covers only the records before it
				return l.notAborted(endsEarly)
			case l.hasOwnRecords(b):
				found += int64(b.NumRecords)
				if err := use(b); err != nil {
					return err
				}
			}
		}
	}
	if found != l.Records {
		return l.gone(compaction)
	}
	return nil
}
