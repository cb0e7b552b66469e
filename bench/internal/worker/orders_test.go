package worker_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// queueingClient takes 300 ms for an order, and writes as many concurrently as busy holds.
type queueingClient struct {
	client

	busy      chan struct{}
	committed atomic.Int64
}

func (c *queueingClient) OrderWriter(context.Context) (worker.OrderWriter, error) {
	return func(_ context.Context, order worker.Order) error {
		if order.IsInvalid {
			return nil
		}
		c.busy <- struct{}{}
		time.Sleep(300 * time.Millisecond) // the bubble's clock
		<-c.busy
		c.committed.Add(1)
		return nil
	}, nil
}

func TestPublishMeasuresCallsThatOutlastTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &queueingClient{busy: make(chan struct{}, 3)}
		job := worker.Job{Kind: worker.Publish, Callers: 60, Records: 2, RejectEvery: 10, Duration: time.Second}
		samples, err := serveWith(t, c, job)
		require.NoError(t, err)
		got := samples[0]
		require.InDelta(t, 10, float64(got.Units)/got.Wall.Seconds(), 0.001)
		require.Equal(t, 6*time.Second, got.P50)
		require.EqualValues(t, 2*c.committed.Load(), got.Records)
	})
}
