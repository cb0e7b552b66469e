package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/shareconsumer"
)

func TestBrokerOutageShipsEachOrderOnce(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("orders", "1", "2"),
		Want:  map[string][]string{"shipments": {"shipment 1", "shipment 2"}},
	}
	scenario.RunWithBrokersDown(t, func(ctx context.Context, t *testing.T, e outage.Env) error {
		w := worker{id: "worker", group: "shipping", orders: "orders", shipments: "shipments", claims: "claims"}
		w.onSkip = func(shareconsumer.Range) {}
		w.handOff = func(ctx context.Context, txn string, _ []*shareconsumer.Record) error {
			if err := commit(ctx, e.Client, txn); err != nil {
				t.Log("the committer failed:", err) // the worker learns the outcome from Complete
			}
			return nil
		}
		err := w.run(ctx, e.Client)
		require.ErrorIs(t, err, ctx.Err(), "only the context stops the worker")
		return nil
	})
}
