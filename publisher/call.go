package publisher

import (
	"cmp"
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/writer"
)

// call is one call of Publish. It has one owner at a time: first its caller, then the queue, then an attempt.
// finish hands it back to the caller.
type call struct {
	ctx          context.Context
	records      []kgo.Record  // refer to the caller's memory, so only the caller may read their content
	bytes        int64         // the size of their keys, values and headers
	destinations []destination // one for each record

	buffer *buffer      // where copies have their space; nil if they have none
	copies []kgo.Record // share no memory with the caller, who may return before the attempt ends; never modified

	wasProduced bool         // an attempt has passed the records to a producer
	produced    []kgo.Record // what the current attempt has passed to its producer; kept only after a commit
	result      chan error   // has room for one result, so that finish never blocks
}

// newCall returns the call for records, or an error if one of them could never be written.
func newCall(ctx context.Context, records []*kgo.Record, preview *writer.Preview) (*call, error) {
	c := &call{ctx: ctx, records: make([]kgo.Record, len(records)), result: make(chan error, 1)}
	for i, r := range records {
		if r == nil {
			return nil, fmt.Errorf("records[%d] is nil", i)
		}
		c.records[i] = withoutCancel(ctx, r)
		bytes, err := preview.Check(&c.records[i])
		if err != nil {
			return nil, fmt.Errorf("records[%d]: %w", i, err)
		}
		c.bytes += bytes
	}
	return c, nil
}

// withoutCancel returns r with the values of its own context, or else of ctx. With their cancellation, one caller
// could fail its whole group.
func withoutCancel(ctx context.Context, r *kgo.Record) kgo.Record {
	own := *r
	own.Context = context.WithoutCancel(cmp.Or(r.Context, ctx))
	return own
}

// copyInto waits for space in b, and copies the records. After a success, someone must call finish.
func (c *call) copyInto(b *buffer) error {
	if err := b.take(c.ctx, len(c.records), c.bytes); err != nil {
		return err
	}
	c.buffer = b
	c.copies = make([]kgo.Record, len(c.records))
	for i := range c.records {
		c.copies[i] = writer.Copy(&c.records[i])
	}
	return nil
}

// finish gives up the copies, and passes err to the caller.
func (c *call) finish(err error) {
	c.copies = nil
	if err != nil {
		c.produced = nil
	}
	c.freeSpace()
	c.result <- err
}

// freeSpace returns the call's space to the buffer, if it still has any.
func (c *call) freeSpace() {
	if c.buffer != nil {
		c.buffer.free(len(c.records), c.bytes)
		c.buffer = nil
	}
}

// notCommitted returns the error of a call that is in no transaction that can be committed.
func (c *call) notCommitted(cause error) error {
	if c.wasProduced {
		return ownError(sessionErrors.NotCommittedError(opPublish, cause))
	}
	return ownError(sessionErrors.NeverSentError(opPublish, cause))
}

// reportPositions writes where each record was committed into the caller's records.
func (c *call) reportPositions(records []*kgo.Record) {
	for i, r := range records {
		committed := &c.produced[i]
		r.Topic = committed.Topic
		r.Partition = committed.Partition
		r.Offset = committed.Offset
		r.Timestamp = committed.Timestamp
	}
}
