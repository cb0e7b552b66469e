package kgocompat

import (
	"reflect"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Value returns cl's value for an option, which is given as its function, such as kgo.SASL. It fails if kgo does not
// report the option, or reports another type than T. If T is an interface, the value may be nil.
func Value[T any](cl *kgo.Client, option any) (T, error) { return valueAt[T](cl, option, 0) }

// valueAt is like Value for any of an option's values. Its error has only types, because a value may be a credential.
func valueAt[T any](cl *kgo.Client, option any, index int) (T, error) {
	var zero T
	values := cl.OptValues(option)
	if index >= len(values) {
		return zero, unsupportedf("kgo does not report the value of kgo.%s", funcName(reflect.ValueOf(option)))
	}
	v, hasType := values[index].(T)
	isNilInterface := values[index] == nil && any(zero) == nil
	if !hasType && !isNilInterface {
		return zero, unsupportedf("the value of kgo.%s has type %T, not %v", funcName(reflect.ValueOf(option)), values[index], reflect.TypeFor[T]())
	}
	return v, nil
}

// Reader reads several options of one client, and keeps the first error. Call Err before acting on the values.
type Reader struct {
	cl  *kgo.Client
	err error
}

// NewReader returns a reader of cl's options.
func NewReader(cl *kgo.Client) *Reader { return &Reader{cl: cl} }

// Err returns the error of the first read that has failed, or nil.
func (r *Reader) Err() error { return r.err }

// Read is like [Value], but leaves the error in r.
func Read[T any](r *Reader, option any) T { return ReadAt[T](r, option, 0) }

// ReadAt is like [Read] for an option with several values, such as kgo.SoftwareNameAndVersion.
func ReadAt[T any](r *Reader, option any, index int) T {
	v, err := valueAt[T](r.cl, option, index)
	if r.err == nil {
		r.err = err
	}
	return v
}
