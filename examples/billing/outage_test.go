package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txnloop"
)

// The outage outlasts the transaction timeout, so the first bill is aborted.
func TestBrokerOutageLeavesOneBill(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("orders", `{"count": 2, "price": 3}`, "garbage"),
		Want:  map[string][]string{"bills": {"6"}, "bad-orders": {"garbage"}},
	}
	scenario.RunWithBrokersDown(t, func(ctx context.Context, t *testing.T, e outage.Env) error {
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("billing", []string{"orders"}), txnloop.Each(bill), txnloop.DeadLetters("bad-orders"))
		require.NoError(t, err)
		runErr := loop.Run(ctx)
		written, err := readback.All(t.Context(), e.Cluster.Opts(), "bills")
		require.NoError(t, err)
		require.Equal(t, []string{"6", "6"}, testkit.Values(written), "a consumer without read_committed also sees the aborted bill")
		return runErr
	})
}
