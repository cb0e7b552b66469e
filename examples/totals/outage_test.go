package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/outage"
)

func TestBrokerOutageAddsAnOrderOnce(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("orders", `{"Cents":5}`),
		Want:  map[string][]string{"bad-orders": nil},
	}
	scenario.RunWithBrokersDown(t, func(ctx context.Context, t *testing.T, e outage.Env) error {
		s := shop{group: "totals", orders: "orders", changelog: "totals", deadLetters: "bad-orders"}
		require.NoError(t, s.table().CreateChangelog(ctx, e.Client, s.orders))
		err := s.work(ctx, e.Client, "survivor")
		require.Equal(t, []string{`{"Orders":1,"Cents":5}`}, outage.Committed(t, e.Cluster, s.changelog))
		return err
	})
}
