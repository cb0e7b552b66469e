package writer

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// Request is one call of Pool.Do. txnsession/pool_request.go explains which of its records are rejected.
type Request interface {
	// IsLate reports whether the request has failed, and ctx comes from it. It is called under Writer.mu.
	IsLate(ctx context.Context) bool
	// IsContinuedByAcquire reports whether a late record may be the open transaction's own, so that it must fail that.
	IsContinuedByAcquire() bool
}

// Handle is a source as one request uses it.
type Handle struct {
	*Source

	Request Request // nil outside Pool.Do

	// Partitioners, if set, place the records that require a consistent partition, such as by their key. The source's
	// partitioner spreads the others, since a round robin that is built for each request would never leave its start.
	Partitioners *Partitioners
}

// Produce is [Source.Produce], but rejects the request's late records.
func (h Handle) Produce(ctx context.Context, r *kgo.Record, promise func(*kgo.Record, error), block bool) {
	if ctx == nil {
		ctx = context.Background()
	}
	h.produce(&produceCall{ctx: ctx, request: h.Request, partitioners: h.Partitioners, promise: promise, blocks: block}, r)
}

var errRequestEnded error = &rewordedError{"the producer and the context are from a Pool.Do that has failed", txnsession.ErrState}

// isLate reports whether the call's producer and context are from a Pool.Do that has failed.
func (c *produceCall) isLate() bool { return c.request != nil && c.request.IsLate(c.ctx) }

// joinUnlessLate is join, but rejects a late record of a failed request, because the open transaction is then another
// request's. The transaction is nil after an error, unless that error must fail it.
//
// The check follows the join. In the other order, the session could be lent again between the two.
func (w *Writer) joinUnlessLate(call *produceCall) (*transaction, error) {
	tx, err := w.join(call.ctx)
	if !call.isLate() {
		return tx, err
	}
	if call.request.IsContinuedByAcquire() {
		return tx, errRequestEnded
	}
	if tx != nil {
		tx.unfinished--
		w.wakePromiseWaiters()
	}
	return nil, errRequestEnded
}
