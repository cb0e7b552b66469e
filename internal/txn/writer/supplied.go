package writer

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
)

// suppliedContext is a Record.Context that came from a call of Produce and the hooks, not from the program. The
// record's next Produce replaces it. Otherwise:
//
//  1. Produce gives a record the context of request 1, and a tracer's hook adds a span to it.
//  2. Request 2 reuses the record. The hook adds a span to that of request 1, so the record is in the wrong trace.
//  3. The context grows with each request, and keeps all spans alive.
//
// The mark is the outermost context, and names its record. So a context that the program has derived from it, or has
// moved to another record, counts as the program's own. kgo's private flag cannot tell those apart.
//
// The mark costs an allocation for each record, so a writer without record hooks sets none.
type suppliedContext struct {
	context.Context

	record *kgo.Record
}

// hasSuppliedContext reports whether r.Context is as an earlier Produce of r and its hooks have left it.
func hasSuppliedContext(r *kgo.Record) bool {
	supplied, ok := r.Context.(*suppliedContext)
	return ok && supplied.record == r
}

// markSupplied makes the next Produce of r replace r.Context.
func markSupplied(r *kgo.Record) {
	if r.Context != nil && !hasSuppliedContext(r) {
		r.Context = &suppliedContext{r.Context, r}
	}
}
