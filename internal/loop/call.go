package loop

import (
	"runtime/debug"
	"time"
)

// StuckAfter is how long the application may take to see that its context has ended at a stop.
// Then its goroutine is left behind.
const StuckAfter = time.Second

// Go calls the application in a goroutine, and sends its error. If it panics, the error is what
// panicked returns. The value is nil after a runtime.Goexit.
func Go(fn func() error, panicked func(value any, stack []byte) error) <-chan error {
	done := make(chan error, 1)
	go func() {
		returned := false
		defer func() {
			if !returned {
				done <- panicked(recover(), debug.Stack())
			}
		}()
		err := fn()
		returned = true
		done <- err
	}()
	return done
}
