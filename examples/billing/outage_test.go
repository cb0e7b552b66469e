package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/txnloop"
)

func TestBrokerOutageLeavesOneBill(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("orders", `{"count": 2, "price": 3}`, "garbage"),
		Want:  map[string][]string{"bills": {"6"}, "bad-orders": {"garbage"}},
	}
	scenario.RunWithBrokersDown(t, func(ctx context.Context, t *testing.T, e outage.Env) error {
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("billing", []string{"orders"}), txnloop.Each(bill), txnloop.DeadLetters("bad-orders"))
		require.NoError(t, err)
		return loop.Run(ctx)
	})
}
