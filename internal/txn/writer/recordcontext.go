package writer

import (
	"context"
	"reflect"
	"unsafe"

	"github.com/twmb/franz-go/pkg/kgo"
)

// A context that Produce has supplied counts for that call only. Otherwise a record that is retried with a new
// context would keep the expired one of its first attempt, and fail on a healthy cluster.
//
// That takes one bit in the record, which kgo has for the same purpose but does not export. The writer uses kgo's
// field, so a record also behaves the same if a program moves it between the two producers. Each alternative
// changes what programs see:
//
//   - Wrapping the context in a type of ours breaks a promise that compares Record.Context, or asserts its type.
//   - Clearing the context after the promise races with a promise that has passed the record on.
//   - Ignoring a context that is done would also ignore one that the caller has set.

// suppliedFlagOffset is the place of that field in kgo.Record. If a release of kgo lacks it, a record keeps its first context, and
// TestSuppliedContextCountsForOneCall fails.
var suppliedFlagOffset, hasSuppliedFlag = findSuppliedFlag()

func findSuppliedFlag() (offset uintptr, ok bool) {
	field, ok := reflect.TypeFor[kgo.Record]().FieldByName("contextFromProduce")
	isOwnBool := ok && len(field.Index) == 1 && field.Type.Kind() == reflect.Bool
	return field.Offset, isOwnBool
}

// supplyContext sets r.Context to ctx, unless the caller has set it.
func supplyContext(ctx context.Context, r *kgo.Record) {
	isSupplied := new(bool)
	if hasSuppliedFlag {
		isSupplied = (*bool)(unsafe.Add(unsafe.Pointer(r), suppliedFlagOffset)) //nolint:gosec // findSuppliedFlag has checked the field
	}
	if r.Context == nil || *isSupplied {
		r.Context = ctx
		*isSupplied = true
	}
}
