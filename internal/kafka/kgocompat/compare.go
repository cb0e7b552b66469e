package kgocompat

import (
	"reflect"

	"github.com/twmb/franz-go/pkg/kgo"
)

// IsComparable reports whether v can be compared with == or be a map's key, without a panic.
func IsComparable(v any) bool { return reflect.ValueOf(v).Comparable() }

// Same is a == b for values that a user supplies, such as contexts. It returns false where that panics, as for two
// structs that contain a slice. Produce calls it for each record, where IsComparable would triple the CPU time.
func Same(a, b any) bool {
	defer func() { _ = recover() }()
	return a == b
}

// SameType reports whether a and b have the same dynamic type.
func SameType(a, b any) bool { return reflect.TypeOf(a) == reflect.TypeOf(b) }

// SameCode reports whether two functions run the same code. They may have captured different variables.
func SameCode(a, b any) bool { return reflect.ValueOf(a).Pointer() == reflect.ValueOf(b).Pointer() }

var producerOptType = reflect.TypeOf(kgo.ManualFlushing())

// SameProducerOpt reports whether a and b are the result of the same call of one of kgo's producer options.
// They hold functions, so a == b would panic. Two reflect.Values are equal only if they
// refer to the same memory.
func SameProducerOpt(a, b kgo.Opt) bool {
	return reflect.TypeOf(a) == producerOptType && reflect.ValueOf(a) == reflect.ValueOf(b)
}
