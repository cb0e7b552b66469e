// Package coordquery retries the queries that the command sends to coordinators through kgo.
package coordquery

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
)

const maxAttempts = 4

// Retry repeats a read-only query about groups or transactional IDs if a connection breaks. kgo retries the
// request itself, but not the FindCoordinator before it, so one broken connection would end the command.
func Retry[T any](ctx context.Context, query func() (T, error)) (T, error) {
	for attempt := 1; ; attempt++ {
		result, err := query()
		// kgo takes an EOF on a new connection for a missing SASL setting, but the command has connected before.
		isBroken := kgo.IsRetryableBrokerErr(err) || errors.Is(err, io.EOF)
		if !isBroken || attempt == maxAttempts || !wait.UpTo(time.Second).Sleep(ctx, attempt) {
			return result, err
		}
	}
}
