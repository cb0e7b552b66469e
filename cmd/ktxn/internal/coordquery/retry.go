// Package coordquery retries the queries that the command sends to coordinators through kgo.
package coordquery

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
)

const (
	maxAttempts = 4
	// retryWithin is how long after the first attempt another may begin. A query that fails more slowly has
	// had kgo's own retries, and repeating it would only delay the error.
	retryWithin = 15 * time.Second
)

// Retry repeats a read-only query about groups or transactional IDs if a connection fails. kgo retries most
// such failures, but few while its client has heard only from seed brokers. One failed connection for the
// command's first FindCoordinator would then end the command.
func Retry[T any](ctx context.Context, query func() (T, error)) (T, error) {
	began := time.Now()
	for attempt := 1; ; attempt++ {
		result, err := query()
		mayRetry := attempt < maxAttempts && time.Since(began) < retryWithin
		if !isConnectionFailure(err) || !mayRetry || !wait.UpTo(time.Second).Sleep(ctx, attempt) {
			return result, err
		}
	}
}

func isConnectionFailure(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return true // the next lookup goes to another broker
	}
	// Until a broker other than a seed has responded to it, a kgo client takes an EOF on a new connection for a
	// missing SASL setting. But the command has connected before, with another client.
	return kgo.IsRetryableBrokerErr(err) || errors.Is(err, io.EOF)
}
