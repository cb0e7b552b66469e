package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/txnsession"
)

func TestNextTaskCopiesWhatABrokerOutageAborted(t *testing.T) {
	scenario := outage.Scenario{
		Want: map[string][]string{"data": {"a", "b"}, "offsets": {`{"line":1}`, `{"line":2}`}},
	}
	scenario.RunWithBrokersDown(t, func(ctx context.Context, t *testing.T, e outage.Env) error {
		first := task{brokers: e.Opts(), id: "source-0", source: []string{"a", "b"}, batch: 1, data: "data", offsets: "offsets", committed: e.ReadCommitted}
		second := first
		_, _, err := first.run(ctx)
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)
		_, _, err = second.run(ctx)
		return err
	})
}
