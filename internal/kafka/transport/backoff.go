package transport

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
)

// streak counts consecutive failures with the same error code. The backoff depends on the
// count, so it resets when the code changes.
type streak struct {
	code  int16
	n     int
	began time.Time
}

// count records a failure and returns the number of consecutive failures with its code. The
// code is 0 if there was no response.
func (s *streak) count(code int16) int {
	if s.n == 0 || s.code != code {
		*s = streak{code: code, began: time.Now()}
	}
	s.n++
	return s.n
}

// UNKNOWN_SERVER_ERROR can be transient, as during broker startup. But brokers also return
// it for requests that can never succeed: EndTxn at the maximum epoch, or offsets too large
// for the group's log. Retries stop once both of these thresholds are reached.
const (
	persistentTries = 5
	persistentTime  = 10 * time.Second
)

// persistentError returns nil while a retry may help. Once UNKNOWN_SERVER_ERROR has
// persisted, it returns err annotated with the count and duration.
func (s *streak) persistentError(err error) error {
	if s.code != codeUnknownServerError || codeOf(err) != s.code {
		return nil
	}
	if s.n < persistentTries || time.Since(s.began) < persistentTime {
		return nil
	}
	return fmt.Errorf("the broker returned the same error %d times in %v: %w", s.n, time.Since(s.began).Round(time.Second), err)
}

// codeOf returns the Kafka error code of err, or 0 if it has none.
func codeOf(err error) int16 {
	if ke, ok := errors.AsType[*kerr.Error](err); ok {
		return ke.Code
	}
	return 0
}

// After CONCURRENT_TRANSACTIONS, a healthy broker completes the previous transaction within
// a millisecond or two. The first busyImmediateRetries retries have no backoff: the round
// trip is delay enough, and runtime timers have only millisecond resolution. busyFirst is
// the first backoff after those.
const (
	busyImmediateRetries = 3
	busyFirst            = time.Millisecond
)

// waitAfter returns the backoff after the nth consecutive failure with code.
//
// After CONCURRENT_TRANSACTIONS, the first three retries are immediate. The backoff then starts at
// 1 ms and doubles up to kgo.ConcurrentTransactionsBackoff, with 20% jitter. InitProducerID waits
// that maximum from the start. All other retries use kgo.RetryBackoffFn, capped at 50 ms for the
// first retry and 1 s afterward.
func (c *Client) waitAfter(key, code int16, n int) time.Duration {
	if code != codeConcurrentTransactions {
		return c.backoff(n)
	}
	if key == keyInitProducerID {
		return c.busyBackoff // the broker aborts a transaction first
	}
	if n <= busyImmediateRetries {
		return 0
	}
	d := c.busyBackoff
	if pauses := n - busyImmediateRetries; pauses <= 16 {
		d = wait.Doubling(busyFirst, d).After(pauses)
	}
	return time.Duration(float64(d) * (0.8 + 0.4*rand.Float64()))
}

// sleepBeforeRetry is [wait.SleepUnlessClosed] with the error that users expect of a closed client.
func sleepBeforeRetry(ctx context.Context, d time.Duration, closed <-chan struct{}) error {
	err := wait.SleepUnlessClosed(ctx, d, closed)
	if errors.Is(err, wait.ErrClosed) {
		return kgo.ErrClientClosed
	}
	return err
}
