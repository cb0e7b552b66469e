package spans

import (
	"context"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Read calls use with each batch of t, in the order of each partition. The calls do not overlap, and only their batch is
// decoded, since a small response can hold very many records. Read stops at the first error, its own or that of use. It
// returns nil only if it has found every record.
func Read(ctx context.Context, t Txn, use func([]*kgo.Record) error) error {
	var turn sync.Mutex
	return t.eachLog(ctx, func(ctx context.Context, l *log) error {
		return l.eachBatch(ctx, func(b *batch) error {
			turn.Lock()
			defer turn.Unlock()
			records, err := l.decode(b)
			if err != nil {
				return err
			}
			return use(records)
		})
	})
}

// eachBatch calls use with the transaction's batches in the span.
func (l *log) eachBatch(ctx context.Context, use func(*batch) error) error {
	found := int64(0)
	for offset := l.First; offset <= l.Last; {
		rp, err := l.reader.BatchesFrom(ctx, l.Partition, offset)
		if err != nil {
			return l.explain(ctx, offset, err)
		}
		from := offset
		for b := range batchesOf(rp) {
			offset = b.end()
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
		if hasNothingLeft := offset <= from; hasNothingLeft {
			break
		}
	}
	if found != l.Records {
		return l.gone(compaction)
	}
	return nil
}
