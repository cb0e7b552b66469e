package join

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// dropDuplicatesOf copies the first record of each key from "raw-" + topic to topic, as in docs/recipes/drop-duplicates.md.
func dropDuplicatesOf(topic string) func(context.Context, *netclient.Client) error {
	return func(ctx context.Context, nc *netclient.Client) error {
		seen := state.NewTable(topic+"-seen", state.Bytes())
		if err := seen.CreateChangelog(ctx, nc, "raw-"+topic); err != nil {
			return err
		}
		forward := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if _, isDuplicate, err := seen.Get(tx, r); err != nil || isDuplicate {
				return err
			}
			tx.Produce(ctx, &kgo.Record{Topic: topic, Key: r.Key, Value: r.Value}, nil)
			return seen.Set(tx, r, nil)
		}
		loop, err := txnloop.New(nc, txnloop.ConsumerGroup("dedupe-"+topic, []string{"raw-" + topic}), txnloop.Each(forward), seen.Opt())
		if err != nil {
			return err
		}
		return loop.Run(ctx)
	}
}

// docs/recipes/join.md advises dropping duplicates first if producers can repeat records.
func TestRepeatedRecordsAreJoinedAgainUnlessTheyAreDroppedFirst(t *testing.T) {
	for prefix, want := range map[string]int{"raw-": 1, "": 2} {
		synctest.Test(t, func(t *testing.T) {
			e := recipetest.New(t, txntest.InMemory(), txntest.NumBrokers(1),
				txntest.SeedTopics(1, "raw-orders", "raw-payments", "orders", "payments", "order-events", "paid-orders", "bad-order-events"))
			if prefix != "" {
				e.Start(dropDuplicatesOf("orders"))
				e.Start(dropDuplicatesOf("payments"))
			}
			e.Start(Run)
			for range 2 {
				e.Write(prefix+"orders", "1", `"tea"`)
				e.Write(prefix+"payments", "1", "250")
				<-time.After(3 * time.Second)
			}
			require.Len(t, e.Records("paid-orders"), want)
		})
	}
}
