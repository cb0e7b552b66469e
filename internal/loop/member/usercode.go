package member

import (
	"errors"
	"fmt"
	"runtime/debug"
)

// errUnmatched is a target that makes errors.Is unwrap an error all the way.
var errUnmatched = errors.New("matches no error")

// Usable returns an error of user code, or a replacement if printing or unwrapping it panics. That
// is usually a nil pointer returned as a non-nil error, and would crash a goroutine of the member.
func Usable(err error) (usable error) {
	if err == nil {
		return nil
	}
	defer func() {
		if v := recover(); v != nil {
			usable = fmt.Errorf("the methods of an error of type %T panic, probably because it is or wraps a nil pointer: %v", err, v)
		}
	}()
	_ = errors.Is(err, errUnmatched)
	_ = err.Error()
	return err
}

// Go runs user code in a new goroutine, and then calls done there with its error or with that of
// its panic.
func Go(fn func() error, panicked func(value any, stack []byte) error, done func(error)) {
	go protect(fn, panicked, done)
}

// protect is [Go] in the caller's goroutine.
func protect(fn func() error, panicked func(value any, stack []byte) error, done func(error)) {
	var err error
	returned := false
	defer func() { // also runs after runtime.Goexit
		if !returned {
			err = panicked(recover(), debug.Stack())
		}
		done(Usable(err))
	}()
	err = fn()
	returned = true
}
