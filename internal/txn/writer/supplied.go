package writer

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
)

// SuppliedContext marks a Record.Context that came from a call of Produce and the hooks, not from the program. The
// record's next Produce replaces it. Otherwise:
//
//  1. Produce gives a record the context of request 1, and a tracer's hook adds a span to it.
//  2. Request 2 reuses the record. The hook adds a span to that of request 1, so the record is in the wrong trace.
//  3. The context grows with each request, and keeps all spans alive.
//
// The mark names its record, and remembers the context that the hooks have derived from it. So a context that the
// program has derived, or has moved to another record, counts as the program's own. kgo's private flag cannot tell
// those apart. Wrapping the hooks' context instead was rejected: a hook may expect its own type in the record later.
//
// The mark costs an allocation for each record, so a writer without record hooks sets none.
type SuppliedContext struct {
	context.Context

	record *kgo.Record
	latest context.Context // the record's Context as Produce and the hooks have left it
}

// suppliedKey finds the nearest SuppliedContext.
type suppliedKey struct{}

// Supply returns ctx with the mark for r.
func Supply(ctx context.Context, r *kgo.Record) *SuppliedContext {
	c := &SuppliedContext{Context: ctx, record: r}
	c.latest = c
	return c
}

// Value implements context.Context.
func (c *SuppliedContext) Value(key any) any {
	if key == (suppliedKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// Remember notes that the record's present Context is not the program's. It does nothing if c is nil.
func (c *SuppliedContext) Remember() {
	if c != nil && kgocompat.IsComparable(c.record.Context) { // == panics for any other
		c.latest = c.record.Context
	}
}

// suppliedTo returns the mark of r.Context if that is as a Produce of r and its hooks have left it, and otherwise nil.
func suppliedTo(r *kgo.Record) *SuppliedContext {
	if r.Context == nil {
		return nil
	}
	c, isMarked := r.Context.Value(suppliedKey{}).(*SuppliedContext)
	if !isMarked || c.record != r || c.latest != r.Context {
		return nil
	}
	return c
}

// HasProgramsContext reports whether the program has chosen r.Context.
func HasProgramsContext(r *kgo.Record) bool { return r.Context != nil && suppliedTo(r) == nil }

// supplyContext gives r the context of its call, unless the program has chosen one. It returns the mark, if it has set one.
func (h *hooks) supplyContext(ctx context.Context, r *kgo.Record) *SuppliedContext {
	if !h.seeRecords {
		if r.Context == nil {
			r.Context = ctx
		}
		return nil
	}
	earlier := suppliedTo(r)
	switch {
	case earlier == nil && r.Context != nil:
		return nil
	case earlier != nil && r.Context == ctx: // a retry with the record's context, which another mark would lengthen
		return earlier
	}
	c := Supply(ctx, r)
	r.Context = c
	return c
}
