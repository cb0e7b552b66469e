package writer

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
)

// suppliedContext is a Record.Context that Produce has set, because the record had none.
//
// Such a context counts for that call only. Otherwise a record that is retried with a new context would keep the
// expired one of its first attempt, and fail on a healthy cluster. kgo has an unexported flag in the record for this.
// Clearing the field after the promise is no alternative, since the record is the caller's again by then.
type suppliedContext struct{ context.Context }

// producedLeaderEpoch is the LeaderEpoch of a record that has been produced. Produce responses have none.
const producedLeaderEpoch = -1

// needsContext reports whether Produce must supply the context of r. A caller who has copied a supplied context
// to a new record has chosen it, as any other.
func needsContext(r *kgo.Record) bool {
	_, isSupplied := r.Context.(*suppliedContext)
	return r.Context == nil || isSupplied && r.LeaderEpoch == producedLeaderEpoch
}

// markSupplied returns ctx as a suppliedContext. Consecutive records with the same context share one.
func (w *Writer) markSupplied(ctx context.Context) context.Context {
	last := w.lastSupplied.Load()
	if last == nil || last.Context != ctx {
		last = &suppliedContext{ctx}
		w.lastSupplied.Store(last)
	}
	return last
}

// contextOf returns r.Context without the mark of markSupplied.
func contextOf(r *kgo.Record) context.Context {
	if supplied, ok := r.Context.(*suppliedContext); ok {
		return supplied.Context
	}
	return r.Context
}
