package txnloop

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
)

// recordKey marks a context that has the values of a record, with that record.
type recordKey struct{}

// contextOf returns ctx with the values of r.Context. Adding them a second time would hide the span
// that a wrapper around Each has started since.
func contextOf(ctx context.Context, r *kgo.Record) context.Context {
	if r.Context == nil || ctx.Value(recordKey{}) == r {
		return ctx
	}
	return context.WithValue(member.WithValues(ctx, r.Context), recordKey{}, r)
}
