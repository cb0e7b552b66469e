package spans

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Txn is a prepared transaction, and the client that reads it.
type Txn struct {
	Client   *transport.Client
	Identity coordinator.Identity
	Spans    []Span
}

// readers is how many partitions are read concurrently. Each holds one response, of about a megabyte.
const readers = 8

// log reads one span of a transaction.
type log struct {
	Span

	identity coordinator.Identity
	reader   query.Reader
}

// eachLog calls fn for each span, concurrently. It returns the first error, which cancels the other calls.
func (t Txn) eachLog(ctx context.Context, fn func(context.Context, *log) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(readers)
	for _, s := range t.Spans {
		group.Go(func() error {
			reader, err := query.ReaderAsOfNow(ctx, t.Client, s.Topic, s.TopicID)
			if err != nil {
				return err
			}
			return fn(ctx, &log{s, t.Identity, reader})
		})
	}
	return group.Wait()
}

// explain returns a [GoneError] if a fetch at offset has failed with err because the records are gone, and otherwise err.
func (l *log) explain(ctx context.Context, offset int64, err error) error {
	if errors.Is(err, query.ErrRecreated) {
		return l.gone(recreation)
	}
	if errors.Is(err, kerr.OffsetOutOfRange) { // a stale leader whose log ends earlier responds in the same way
		if start, listErr := l.reader.FirstOffset(ctx, l.Partition); listErr == nil && start > offset {
			return l.gone(retention)
		}
	}
	return err
}

// batch is a record batch whose records are not decoded.
type batch struct {
	kmsg.RecordBatch

	raw []byte
}

// batchesOf yields the whole batches of a response, which may end in the middle of one.
func batchesOf(rp *kmsg.FetchResponseTopicPartition) iter.Seq[*batch] {
	const offsetAndLength = 12
	return func(yield func(*batch) bool) {
		for rest := rp.RecordBatches; ; {
			b := new(batch)
			if b.ReadFrom(rest) != nil {
				return
			}
			b.raw = rest[:offsetAndLength+int(b.Length)]
			rest = rest[len(b.raw):]
			if !yield(b) {
				return
			}
		}
	}
}

// end returns the offset after the batch.
func (b *batch) end() int64 { return b.FirstOffset + int64(b.LastOffsetDelta) + 1 }

func (b *batch) isControl() bool {
	const controlBit = 0x20
	return b.Attributes&controlBit != 0
}

// hasOwnRecords reports whether b has records of the transaction. Compaction can leave a batch without any.
func (l *log) hasOwnRecords(b *batch) bool {
	isOwn := b.ProducerID == l.identity.ID && b.ProducerEpoch == l.identity.Epoch
	return isOwn && !b.isControl() && b.NumRecords > 0 && b.FirstOffset >= l.First && b.FirstOffset <= l.Last
}

// hasMarker reports whether b ends a transaction of the producer. A marker's epoch may be later than that of its records.
func (l *log) hasMarker(b *batch) bool {
	return b.ProducerID == l.identity.ID && b.isControl() && b.NumRecords > 0
}

// decode returns all records of a batch.
func (l *log) decode(b *batch) ([]*kgo.Record, error) {
	opts := kgo.ProcessFetchPartitionOpts{KeepControlRecords: true, Offset: b.FirstOffset, Topic: l.Topic, Partition: l.Partition}
	decoded, _ := kgo.ProcessFetchPartition(opts, &kmsg.FetchResponseTopicPartition{Partition: l.Partition, RecordBatches: b.raw}, decompressor, nil)
	err := decoded.Err
	if err == nil && len(decoded.Records) != int(b.NumRecords) {
		err = kerr.CorruptMessage
	}
	if err != nil {
		return nil, fmt.Errorf("decoding offset %d in partition %d of topic %q: %w", b.FirstOffset, l.Partition, l.Topic, err)
	}
	return decoded.Records, nil
}

var decompressor = kgo.DefaultDecompressor()
