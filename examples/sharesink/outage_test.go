package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/sharesink"
)

func TestBrokerOutageCopiesEachOrderOnce(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("orders", "2.50", "a gift"),
		Want:  map[string][]string{"cents": {"250"}, "unreadable": {"a gift"}},
	}
	scenario.RunWithBrokersDown(t, func(ctx context.Context, t *testing.T, e outage.Env) error {
		m := &mirror{name: "mirror", input: "orders", output: "cents", deadLetters: "unreadable", claims: "claims"}
		cfg, _, err := m.configure(ctx, e.Client)
		require.NoError(t, err)
		return work(ctx, e.Client, cfg, func() sharesink.Task { return &task{output: m.output} })
	})
}
