package doctest_test

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/replaytag"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

// crc32Partitioner places keys as librdkafka does by default.
func crc32Partitioner() kgo.Partitioner {
	return kgo.StickyKeyPartitioner(kgo.SaramaHasher(crc32.ChecksumIEEE))
}

// orderWith writes an order of a cent for each of 100 customers.
func (e *env) orderWith(partitioner kgo.Partitioner, topic string) {
	cl, err := kgo.NewClient(append(e.cluster.Opts(), kgo.RecordPartitioner(partitioner), kgo.DefaultProduceTopic(topic))...)
	require.NoError(e.t, err)
	defer cl.Close()
	var orders []*kgo.Record
	for customer := range 100 {
		orders = append(orders, kgo.KeyStringRecord(fmt.Sprint("customer-", customer), `{"cents": 1}`))
	}
	require.NoError(e.t, cl.ProduceSync(e.t.Context(), orders...).FirstErr())
}

// totalsOtherThan counts the customers whose total differs from cents.
func (e *env) totalsOtherThan(cents int64, changelog string) (wrong int) {
	totals, err := loadTotals(e.timeout(time.Minute), e.nc, changelog)
	require.NoError(e.t, err)
	require.Len(e.t, totals, 100)
	for _, total := range totals {
		if total.Cents != cents {
			wrong++
		}
	}
	return wrong
}

func TestProducersOfATablesInputNeedTheSamePartitioner(t *testing.T) {
	for name, c := range map[string]struct {
		second  func(*env) // runs after a producer with the default partitioner
		isExact bool
	}{
		"another partitioner": {func(e *env) { e.orderWith(crc32Partitioner(), "orders") }, false},
		"the same":            {func(e *env) { e.orderWith(kgo.StickyKeyPartitioner(nil), "orders") }, true},
		"another, through a topic of its own": {func(e *env) {
			e.orderWith(crc32Partitioner(), "app-orders")
			e.copyByKey("app-orders", "orders")
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.growOrders(6)
				e.orderWith(kgo.StickyKeyPartitioner(nil), "orders")
				c.second(e)
				require.NoError(t, runTotals(e.timeout(10*time.Second), e.nc), "no error tells of split totals")
				if c.isExact {
					require.Zero(t, e.totalsOtherThan(2, "order-totals"))
					require.NoError(t, e.checkInput("orders"))
				} else {
					require.Greater(t, e.totalsOtherThan(2, "order-totals"), 50)
					require.ErrorContains(t, e.checkInput("orders"), "keys have moved")
				}
			}, txntest.SeedTopics(6, "app-orders"))
		})
	}
}

func TestAddingPartitionsNeedsTheProducersPartitioner(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.growOrders(4)
		e.orderWith(crc32Partitioner(), "orders")
		require.NoError(t, checkInput(e.timeout(time.Minute), "orders", crc32Partitioner(), e.cluster.Opts()...))
		require.ErrorContains(t, e.checkInput("orders"), "keys have moved", "with the default partitioner")
		e.countOrders("a", "orders", state.NewTable("a-4", state.JSON[Total]()))
		e.countOrders("b", "orders", state.NewTable("b-4", state.JSON[Total]()))

		e.growOrders(6)
		a := state.NewTable("a-6", state.JSON[Total](), state.AcceptOffsets())
		b := state.NewTable("b-6", state.JSON[Total](), state.AcceptOffsets())
		require.NoError(t, a.CreateChangelog(t.Context(), e.nc, "orders"))
		require.NoError(t, b.CreateChangelog(t.Context(), e.nc, "orders"))
		copier, err := txnloop.New(e.nc, txnloop.ConsumerGroup("copy-to-a-6", []string{"a-4"}),
			txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				tx.Produce(ctx, &kgo.Record{Topic: "a-6", Key: r.Key, Value: r.Value, Timestamp: r.Timestamp}, nil)
				return nil
			}), txnloop.ProducerOpts(kgo.RecordPartitioner(crc32Partitioner())))
		require.NoError(t, err)
		require.NoError(t, copier.Run(e.timeout(10*time.Second)))
		e.copyByKey("b-4", "b-6")

		e.orderWith(crc32Partitioner(), "orders")
		e.countOrders("a", "orders", a)
		e.countOrders("b", "orders", b)
		require.Zero(t, e.totalsOtherThan(2, "a-6"))
		require.Greater(t, e.totalsOtherThan(2, "b-6"), 50, "a copy with the default partitioner")
	})
}

func TestEachGroupNeedsAChangelogOfItsOwn(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *env) {
		shared := state.NewTable("order-totals", state.JSON[Total]())
		loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("audit", []string{"orders"}), addOrder(shared), shared.Opt())
		require.NoError(t, err)
		require.ErrorIs(t, loop.Run(e.timeout(time.Minute)), state.ErrMismatch)

		e.countOrders("audit", "orders", state.NewTable("audit-totals", state.JSON[Total]()))
		e.requireEachTotal("audit-totals", 100)
		e.requireEachTotal("order-totals", 100)
	})
}

func TestOldTableContinuesAfterAnAbandonedRebuild(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *env) {
		e.orderForEachCustomer(1)
		require.NoError(t, rebuildTotals(e.timeout(10*time.Second), e.nc))
		require.Len(t, e.differences("order-totals", "order-totals-v2"), 100)
		require.NoError(t, runTotals(e.timeout(10*time.Second), e.nc))
		e.requireEachTotal("order-totals", 101)
	})
}

func TestCheckOfTheInputMustReadAbortedRecords(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("aborter")
		e.begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.write("committed")
		require.NoError(t, e.checkInput("orders"))
		opts := append(e.cluster.Opts(), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		require.ErrorContains(t, checkInput(e.timeout(time.Minute), "orders", kgo.StickyKeyPartitioner(nil), opts...), "not whole")
	})
}

func TestReplayOfTheOldDeadLettersAfterARebuildCountsThemTwice(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.writeKeyed("orders", `{"cents": 100}`, "7") // the old loop has rejected this order
		require.NoError(t, rebuildTotals(e.timeout(10*time.Second), e.nc))
		e.requireTotal("order-totals-v2", 100)

		replayed := &kgo.Record{Topic: "orders", Key: []byte("7"), Value: []byte(`{"cents": 100}`)}
		replayed.Headers = []kgo.RecordHeader{replaytag.For(replayed, "totals-v2")}
		e.produce(replayed)
		require.NoError(t, rebuildTotals(e.timeout(10*time.Second), e.nc))
		e.requireTotal("order-totals-v2", 200)
	}, txntest.SeedTopics(1, "bad-orders-v2"))
}

func TestRebuildCanSkipUntaggedCopiesByTheirOrigin(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.writeKeyed("orders", `{"cents": 100}`, "7")
		replayed := &kgo.Record{Topic: "orders", Key: []byte("7"), Value: []byte(`{"cents": 100}`)}
		replayed.Headers = []kgo.RecordHeader{replaytag.Origin{Topic: "orders", UnixMilli: time.Now().UnixMilli()}.HeaderFor(replayed)}
		e.produce(replayed)
		e.countOrders("careless", "orders", state.NewTable("careless-totals", state.JSON[Total]()))
		e.requireTotal("careless-totals", 200)

		totals := state.NewTable("order-totals-v2", state.JSON[Total]())
		require.NoError(t, totals.CreateChangelog(t.Context(), e.nc, "orders"))
		skipCopies := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == "__ktxn.origin" }) {
				return nil
			}
			return addOrder(totals)(ctx, tx, []*kgo.Record{r})
		})
		loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("totals-v2", []string{"orders"}), skipCopies, totals.Opt())
		require.NoError(t, err)
		require.NoError(t, loop.Run(e.timeout(10*time.Second)))
		e.requireTotal("order-totals-v2", 100)
	})
}

func TestOrderOfACustomerThatTheViewStillLacksIsNotRejected(t *testing.T) {
	withCustomers(t, func(t *testing.T, e *env) {
		// With these options, the broker holds each fetch for 5 s, so the view is behind.
		customers, err := state.NewView(e.nc, "customers", state.JSON[Customer](), kgo.FetchMinBytes(1<<20), kgo.FetchMaxWait(5*time.Second))
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error, 1)
		go func() { stopped <- customers.Run(ctx) }()
		defer func() { stop(); require.NoError(t, <-stopped) }()
		require.NoError(t, customers.Sync(ctx))

		e.writeKeyed("customers", `{"name":"the bakery"}`, "8")
		_, isKnown, err := customers.Get(ctx, []byte("8"))
		require.NoError(t, err)
		require.False(t, isKnown, "without Sync")
		result, err := txnlooptest.Call(ctx, addCustomer(customers), kgo.KeyStringRecord("8", "cake"))
		require.NoError(t, err)
		require.Empty(t, result.Rejected)
		require.Len(t, result.Output, 1)
	})
}
