package kafkatest

import (
	"context"
	"errors"
	"flag"
	"testing"
	"time"
)

const (
	defaultTimeout = 10 * time.Minute // of go test
	longestTest    = 4 * time.Minute  // on a real broker, with some margin
)

var errOutOfTime = errors.New("go test's ten minutes are too few for all tests on real brokers: run ./test -all, or add -timeout 1h")

// untilTooLate returns a context that is done when a test that starts might not finish before go test's
// default timeout kills the process. Any other timeout is the user's choice, and is left alone.
func untilTooLate(tb testing.TB) (context.Context, context.CancelFunc) {
	t, ok := tb.(interface{ Deadline() (time.Time, bool) })
	if ok && flag.Lookup("test.timeout").Value.String() == defaultTimeout.String() {
		if deadline, ok := t.Deadline(); ok {
			return context.WithDeadlineCause(context.Background(), deadline.Add(-longestTest), errOutOfTime)
		}
	}
	return context.WithCancel(context.Background())
}
