package main

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
)

func TestWorkIsRepeatedOnlyAfterAFailure(t *testing.T) {
	for name, c := range map[string]struct {
		first func(bill *kgo.Record) error // what happens to the first bill for cake
		calls int                          // for cake
	}{
		"no failure":       {func(*kgo.Record) error { return nil }, 1},
		"slow work":        {func(*kgo.Record) error { time.Sleep(3 * time.Minute); return nil }, 1}, // the bubble's clock
		"the work fails":   {func(*kgo.Record) error { return errors.New("no price") }, 2},
		"the commit fails": {func(b *kgo.Record) error { b.Value = make([]byte, 2<<20); return nil }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				till := e.Initialized("till")
				e.Begin(till, "aborted")
				require.NoError(t, till.Abort(t.Context()))
				e.Write("tea", "cake")
				log := new(testkit.Log)
				nc, err := e.Cluster.NewClient(kgo.WithLogger(log))
				require.NoError(t, err)
				defer nc.Close()
				calls := 0
				err = run(e.Within(4*time.Minute), nc, "biller", func(_ context.Context, order *shareconsumer.Record) (*kgo.Record, error) {
					b := &kgo.Record{Topic: "bills", Value: order.Value}
					if string(order.Value) != "cake" {
						return b, nil
					}
					if calls++; calls > 1 {
						return b, nil
					}
					return b, c.first(b)
				})
				require.NoError(t, err)
				require.Equal(t, c.calls, calls)
				e.RequireCommitted("bills", "tea", "cake")
				require.Empty(t, log.Lines("group=shared-billing"), "warnings of the consumer")
			})
		})
	}
}
