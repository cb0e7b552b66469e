package shareconsumer_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// docs/recipes/share-consumer.md shows errBadOrder, consumeShared and handleWithRetries.

var errBadOrder = errors.New("bad order") // handle wraps it if a retry cannot help

func consumeShared(ctx context.Context, nc *netclient.Client, handle func(context.Context, *shareconsumer.Record) error) error {
	consumer, err := shareconsumer.New(nc, "notifications", shareconsumer.Topics("orders"), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	for r, err := range consumer.Records(ctx) { // until ctx is canceled
		if err != nil {
			slog.Warn("poll failed", "err", err) // the consumer retries
			continue
		}
		status := handleWithRetries(ctx, r, handle)
		r.Ack(status)
	}
	return consumer.Close(context.WithoutCancel(ctx)) // sends acknowledgements, releases the rest
}

func handleWithRetries(ctx context.Context, r *shareconsumer.Record, handle func(context.Context, *shareconsumer.Record) error) kgo.AckStatus {
	for {
		err := handle(ctx, r)
		if err == nil {
			return kgo.AckAccept
		}
		slog.Warn("unable to handle an order", "partition", r.Partition, "offset", r.Offset, "err", err)
		if errors.Is(err, errBadOrder) {
			return kgo.AckReject
		}
		select {
		case <-time.After(time.Second): // AutoRenew keeps the lock meanwhile
		case <-ctx.Done():
			return kgo.AckRelease
		}
	}
}

func TestOnlyUnfinishedRecordsAreRedelivered(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.StartAtEarliest("notifications")
		e.Write("good", "bad", "failing")
		results := map[string]error{"bad": errBadOrder, "failing": bubble.ErrDown}
		deliveries := make(map[string]int)
		for range 2 { // the second member would receive any unacknowledged records
			require.NoError(t, consumeShared(e.Within(10*time.Second), e.Client, func(_ context.Context, r *shareconsumer.Record) error {
				deliveries[string(r.Value)] = int(r.DeliveryCount())
				return results[string(r.Value)]
			}))
		}
		require.Equal(t, map[string]int{"good": 1, "bad": 1, "failing": 2}, deliveries)
	})
}

func TestConsumeSharedOutlastsAnOutageOfItsDestination(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.StartAtEarliest("notifications")
		e.Write("tea", "cake")
		upload := bubble.FailingFor(outage.PastRetries)
		var uploaded []string
		require.NoError(t, consumeShared(e.Within(outage.PastRetries+time.Minute), e.Client, func(_ context.Context, r *shareconsumer.Record) error {
			if err := upload(); err != nil {
				return err
			}
			assert.EqualValues(t, 1, r.DeliveryCount(), "the consumer has held the record")
			uploaded = append(uploaded, string(r.Value))
			return nil
		}))
		require.ElementsMatch(t, []string{"tea", "cake"}, uploaded)
	})
}
