package writer

import (
	"context"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"
)

// copyBytes limits what a Copier buffers, since MaxBufferedBytes is unlimited by default.
const copyBytes = 8 << 20

// Copier writes records that were read from Kafka to the same partitions again. Its calls must not overlap.
//
// It flushes when it has filled the buffer. If it waited for space instead, it would fail under ManualFlushing.
type Copier struct {
	handle               Handle
	maxRecords, maxBytes int64
	promise              func(*kgo.Record, error) // noteResult
	failure              atomic.Pointer[error]    // the first error of a record
}

// Copier returns a Copier whose records are rejected once request reports them as late.
func (w *Writer) Copier(request Request) *Copier {
	source := w.Source(SourceOptions{Partitioner: kgo.ManualPartitioner(), NeverWaits: true, AllowsLargeRecords: true})
	c := &Copier{handle: Handle{Source: source, Request: request}, maxBytes: copyBytes}
	c.promise = c.noteResult
	w.mu.Lock()
	defer w.mu.Unlock()
	c.maxRecords = w.opts.MaxBufferedRecords
	if w.opts.MaxBufferedBytes > 0 {
		c.maxBytes = min(c.maxBytes, w.opts.MaxBufferedBytes)
	}
	return c
}

// Copy takes over records and buffers them. It may return the error of an earlier record.
func (c *Copier) Copy(ctx context.Context, records []*kgo.Record) error {
	for _, r := range records {
		isFull := c.handle.Records() >= c.maxRecords || c.handle.Bytes()+userSize(r) > c.maxBytes
		if isFull || c.failure.Load() != nil {
			if err := c.Flush(ctx); err != nil {
				return err
			}
		}
		*r = kgo.Record{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Headers: r.Headers, Timestamp: r.Timestamp}
		c.handle.Produce(ctx, r, c.promise, true)
	}
	return nil
}

// Flush returns nil once the brokers have acknowledged every record.
func (c *Copier) Flush(ctx context.Context) error {
	if err := c.handle.w.flush(ctx, &promiseWaiter{src: c.handle.Source}); err != nil {
		return err
	}
	if err := c.failure.Load(); err != nil {
		return *err
	}
	return nil
}

func (c *Copier) noteResult(_ *kgo.Record, err error) {
	if err != nil {
		c.failure.CompareAndSwap(nil, new(err))
	}
}
