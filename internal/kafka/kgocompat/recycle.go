package kgocompat

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
)

// DisableRecycle makes Recycle do nothing for a copy of a fetched record.
//
// Under kgo.WithPools, a fetched record's context has the slice that holds the record. Recycle looks for its receiver in
// that slice, and panics if it is a copy. Without that value, Recycle returns immediately.
func DisableRecycle(r *kgo.Record) {
	if r.Context != nil && recycleKey != nil && r.Context.Value(recycleKey) != nil {
		r.Context = context.WithValue(r.Context, recycleKey, nil)
	}
}

// recycleKey is the context key that Recycle looks up, or nil if it looks up none. kgo does not export it.
var recycleKey = func() any {
	spy := &keySpy{Context: context.Background()}
	(&kgo.Record{Context: spy}).Recycle()
	return spy.key
}()

// keySpy is a context without values that remembers the last key that was looked up.
type keySpy struct {
	context.Context

	key any
}

func (s *keySpy) Value(key any) any {
	s.key = key
	return nil
}
