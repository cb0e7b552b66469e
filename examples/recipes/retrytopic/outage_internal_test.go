package retrytopic

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
)

func TestOutageWithinTheAttemptsCausesNoDeadLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := setUp(t)
		e.Write("webhooks", "ann", "created", "deleted")
		backAt := time.Now().Add(outage.PastRetries)
		var delivered atomic.Int32
		send := func(context.Context, *kgo.Record) error {
			if time.Now().Before(backAt) {
				return errors.New("connection refused")
			}
			delivered.Add(1)
			return nil
		}
		e.Start(func(ctx context.Context, nc *netclient.Client) error { return Run(ctx, nc, send) })
		<-time.After(maxAttempts * retryDelay)
		require.EqualValues(t, 2, delivered.Load())
		require.Empty(t, e.Records("webhooks-dead"))
	})
}
