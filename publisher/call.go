package publisher

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"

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

	isQueued  bool         // the call is in the queue, or has left it only because its context is done
	lastCause cause        // what has last held up the call
	produced  []kgo.Record // what the current attempt has passed to its producer; kept only after a commit
	result    chan error   // has room for one result, so that finish never blocks

	// A caller who stops waiting reads these while an attempt owns the call.
	attempt atomic.Pointer[attempt] // the current owner, or nil
	writes  atomic.Int32            // how many attempts have passed the records to a producer
}

func newCall(ctx context.Context) *call { return &call{ctx: ctx, result: make(chan error, 1)} }

// setRecords returns an error if one of the records could never be written.
func (c *call) setRecords(records []*kgo.Record, preview *writer.Preview) error {
	c.records = make([]kgo.Record, len(records))
	for i, r := range records {
		if r == nil {
			return fmt.Errorf("records[%d] is nil", i)
		}
		c.records[i] = withoutCancel(c.ctx, r)
		bytes, err := preview.Check(&c.records[i])
		if err != nil {
			return fmt.Errorf("records[%d]: %w", i, err)
		}
		c.bytes += bytes
	}
	return nil
}

// withoutCancel returns r with the values of its own context, or else of ctx. With their cancellation, one caller
// could fail its whole group.
func withoutCancel(ctx context.Context, r *kgo.Record) kgo.Record {
	own := *r
	own.Context = context.WithoutCancel(cmp.Or(r.Context, ctx))
	return own
}

// copyInto copies the records, for which the caller has taken space in b.
func (c *call) copyInto(b *buffer) {
	c.buffer = b
	c.copies = make([]kgo.Record, len(c.records))
	for i := range c.records {
		c.copies[i] = writer.Copy(&c.records[i])
	}
}

// finish gives up the copies, and passes err to the caller.
func (c *call) finish(err error) {
	c.attempt.Store(nil)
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
	if c.writes.Load() > 0 {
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
