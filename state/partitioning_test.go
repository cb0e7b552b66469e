package state_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// docs/reference/state-rebuild.md shows copyChangelog, and has the steps for adding partitions.

func copyChangelog(nc *netclient.Client, from, to string) (*txnloop.Loop, error) {
	return txnloop.New(nc, txnloop.ConsumerGroup("copy-to-"+to, []string{from}),
		txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: to, Key: r.Key, Value: r.Value, Timestamp: r.Timestamp}, nil)
			return nil
		}))
}

func TestTotalsSurviveAddingPartitionsAsTheGuideSays(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		keys := []string{"1", "2", "3", "4", "5", "6"}
		e.WriteKeyed("orders", `{"cents": 100}`, keys...)
		require.NoError(t, runTotals(e.Within(10*time.Second), e.Client))

		_, err := kadm.NewClient(e.Client.KgoClient()).UpdatePartitions(t.Context(), 3, "orders")
		require.NoError(t, err)
		require.ErrorContains(t, runTotals(e.Within(10*time.Second), e.Client), "Add partitions")
		require.NoError(t, state.NewTable("order-totals-2", state.JSON[Total]()).CreateChangelog(t.Context(), e.Client, "orders"))
		copier, err := copyChangelog(e.Client, "order-totals", "order-totals-2")
		require.NoError(t, err)
		require.NoError(t, copier.Run(e.Within(10*time.Second)))
		for _, opts := range [][]state.Opt{{state.AcceptOffsets()}, nil} {
			totals := state.NewTable("order-totals-2", state.JSON[Total](), opts...)
			loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("totals", []string{"orders"}), addOrder(totals), totals.Opt())
			require.NoError(t, err)
			e.WriteKeyed("orders", `{"cents": 100}`, keys...)
			require.NoError(t, loop.Run(e.Within(10*time.Second)))
		}
		logged, err := e.Cluster.ReadCommitted(t.Context(), "order-totals-2")
		require.NoError(t, err)
		last := make(map[string]string)
		for _, r := range logged {
			last[string(r.Key)] = string(r.Value)
		}
		for _, key := range keys {
			require.JSONEq(t, `{"cents": 300}`, last[key])
		}
	})
}

func TestAddingPartitionsNeedsTheProducersPartitioner(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		growOrders(e, 4)
		orderWith(e, crc32Partitioner(), "orders")
		require.NoError(t, checkInput(e.Within(time.Minute), "orders", crc32Partitioner(), e.Cluster.Opts()...))
		require.ErrorContains(t, checkInputOf(e, "orders"), "keys have moved", "with the default partitioner")
		countOrders(e, "a", "orders", state.NewTable("a-4", state.JSON[Total]()))
		countOrders(e, "b", "orders", state.NewTable("b-4", state.JSON[Total]()))

		growOrders(e, 6)
		a := state.NewTable("a-6", state.JSON[Total](), state.AcceptOffsets())
		b := state.NewTable("b-6", state.JSON[Total](), state.AcceptOffsets())
		require.NoError(t, a.CreateChangelog(t.Context(), e.Client, "orders"))
		require.NoError(t, b.CreateChangelog(t.Context(), e.Client, "orders"))
		copier, err := txnloop.New(e.Client, txnloop.ConsumerGroup("copy-to-a-6", []string{"a-4"}),
			txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				tx.Produce(ctx, &kgo.Record{Topic: "a-6", Key: r.Key, Value: r.Value, Timestamp: r.Timestamp}, nil)
				return nil
			}), txnloop.ProducerOpts(kgo.RecordPartitioner(crc32Partitioner())))
		require.NoError(t, err)
		require.NoError(t, copier.Run(e.Within(10*time.Second)))
		copyByKey(e, "b-4", "b-6")

		orderWith(e, crc32Partitioner(), "orders")
		countOrders(e, "a", "orders", a)
		countOrders(e, "b", "orders", b)
		require.Zero(t, totalsOtherThan(e, 2, "a-6"))
		require.Greater(t, totalsOtherThan(e, 2, "b-6"), 50, "a copy with the default partitioner")
	})
}

// docs/state.md advises one partitioner for all producers of the input.
func TestProducersOfATablesInputNeedTheSamePartitioner(t *testing.T) {
	for name, c := range map[string]struct {
		second  func(*bubble.Env) // runs after a producer with the default partitioner
		isExact bool
	}{
		"another partitioner": {func(e *bubble.Env) { orderWith(e, crc32Partitioner(), "orders") }, false},
		"the same":            {func(e *bubble.Env) { orderWith(e, kgo.StickyKeyPartitioner(nil), "orders") }, true},
		"another, through a topic of its own": {func(e *bubble.Env) {
			orderWith(e, crc32Partitioner(), "app-orders")
			copyByKey(e, "app-orders", "orders")
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				growOrders(e, 6)
				orderWith(e, kgo.StickyKeyPartitioner(nil), "orders")
				c.second(e)
				require.NoError(t, runTotals(e.Within(10*time.Second), e.Client), "no error tells of split totals")
				if c.isExact {
					require.Zero(t, totalsOtherThan(e, 2, "order-totals"))
					require.NoError(t, checkInputOf(e, "orders"))
				} else {
					require.Greater(t, totalsOtherThan(e, 2, "order-totals"), 50)
					require.ErrorContains(t, checkInputOf(e, "orders"), "keys have moved")
				}
			}, txntest.SeedTopics(6, "app-orders"))
		})
	}
}
