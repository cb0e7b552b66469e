package spans

import (
	"context"
	"errors"
	"fmt"
	"slices"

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

// hasOwnRecords reports whether b has records of the transaction. Compaction can leave a batch without any.
func (l *log) hasOwnRecords(b *query.Batch) bool {
	isOwn := b.ProducerID == l.identity.ID && b.ProducerEpoch == l.identity.Epoch
	return isOwn && !b.IsControl() && b.NumRecords > 0 && b.FirstOffset >= l.First && b.FirstOffset <= l.Last
}

// hasMarker reports whether b ends a transaction of the producer. A marker's epoch may be later than that of its records.
func (l *log) hasMarker(b *query.Batch) bool {
	return b.ProducerID == l.identity.ID && b.IsControl() && b.NumRecords > 0
}

// decode returns all records of a batch. They do not keep its response in memory, most of which may be other producers'.
func (l *log) decode(b *query.Batch) ([]*kgo.Record, error) {
	opts := kgo.ProcessFetchPartitionOpts{KeepControlRecords: true, Offset: b.FirstOffset, Topic: l.Topic, Partition: l.Partition}
	alone := &kmsg.FetchResponseTopicPartition{Partition: l.Partition, RecordBatches: slices.Clone(b.Raw)}
	decoded, _ := kgo.ProcessFetchPartition(opts, alone, decompressor, nil)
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
