package doctest_test

import (
	"cmp"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func checkInput(ctx context.Context, topic string, producers kgo.Partitioner, opts ...kgo.Opt) error {
	cl, err := kgo.NewClient(append(opts, kgo.ConsumeTopics(topic), kgo.KeepControlRecords())...)
	if err != nil {
		return err
	}
	defer cl.Close()
	ends, err := endsOfUntrimmed(ctx, kadm.NewClient(cl), topic)
	if err != nil {
		return err
	}
	partitioner := producers.ForTopic(topic)
	next := make(map[int32]int64)
	for partition, end := range ends {
		for next[partition] < end.Offset {
			fetches := cl.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return err
			}
			for r := range fetches.RecordsAll() {
				if r.Offset != next[r.Partition] {
					return fmt.Errorf("the input is not whole: partition %d lacks offset %d", r.Partition, next[r.Partition])
				}
				next[r.Partition]++
				hasKey := r.Key != nil && !r.Attrs.IsControl()
				if hasKey && partitioner.Partition(r, len(ends)) != int(r.Partition) {
					return fmt.Errorf("keys have moved: %q no longer belongs in partition %d", r.Key, r.Partition)
				}
			}
		}
	}
	return nil
}

func endsOfUntrimmed(ctx context.Context, adm *kadm.Client, topic string) (map[int32]kadm.ListedOffset, error) {
	starts, err := adm.ListStartOffsets(ctx, topic)
	if err := cmp.Or(err, starts.Error()); err != nil {
		return nil, err
	}
	for partition, start := range starts[topic] {
		if start.Offset > 0 {
			return nil, fmt.Errorf("the input is not whole: partition %d starts at offset %d", partition, start.Offset)
		}
	}
	ends, err := adm.ListEndOffsets(ctx, topic)
	return ends[topic], cmp.Or(err, ends.Error())
}

func compareTables(ctx context.Context, nc *netclient.Client, oldChangelog, newChangelog string) ([]string, error) {
	before, err := loadTotals(ctx, nc, oldChangelog)
	if err != nil {
		return nil, err
	}
	after, err := loadTotals(ctx, nc, newChangelog)
	if err != nil {
		return nil, err
	}
	var differences []string
	for key, was := range before {
		switch is, ok := after[key]; {
		case !ok:
			differences = append(differences, fmt.Sprintf("%q was %v, and is missing", key, was))
		case is != was:
			differences = append(differences, fmt.Sprintf("%q was %v, and is %v", key, was, is))
		}
		delete(after, key)
	}
	for key, is := range after {
		differences = append(differences, fmt.Sprintf("%q was missing, and is %v", key, is))
	}
	return differences, nil
}

func loadTotals(ctx context.Context, nc *netclient.Client, changelog string) (map[string]Total, error) {
	view, err := state.NewView(nc, changelog, state.JSON[Total]())
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(ctx)
	var running errgroup.Group
	running.Go(func() error { return view.Run(ctx) })
	totals := make(map[string]Total)
	err = view.Range(ctx, func(key []byte, total Total) bool {
		totals[string(key)] = total
		return true
	})
	stop()
	return totals, cmp.Or(running.Wait(), err)
}

// withCountedOrders has the guide's loop count an order of 100 cents for each of 100 customers, in four partitions.
func withCountedOrders(t *testing.T, test func(*testing.T, *env)) {
	withCluster(t, func(t *testing.T, e *env) {
		e.growOrders(4)
		e.orderForEachCustomer(100)
		require.NoError(t, runTotals(e.timeout(10*time.Second), e.nc))
		test(t, e)
	}, txntest.SeedTopics(1, "bad-orders-v2"), txntest.SeedTopics(6, "orders-by-key"))
}

func (e *env) growOrders(partitions int) {
	grown, err := kadm.NewClient(e.nc.KgoClient()).UpdatePartitions(e.t.Context(), partitions, "orders")
	require.NoError(e.t, err)
	require.NoError(e.t, grown.Error())
}

func (e *env) orderForEachCustomer(cents int) {
	var orders []*kgo.Record
	for customer := range 100 {
		key := fmt.Append(nil, "customer-", customer)
		orders = append(orders, &kgo.Record{Topic: "orders", Key: key, Value: fmt.Appendf(nil, `{"cents": %d}`, cents)})
	}
	e.produce(orders...)
}

func (e *env) checkInput(topic string) error {
	return checkInput(e.timeout(time.Minute), topic, kgo.StickyKeyPartitioner(nil), e.cluster.Opts()...)
}

func (e *env) differences(oldChangelog, newChangelog string) []string {
	differences, err := compareTables(e.timeout(time.Minute), e.nc, oldChangelog, newChangelog)
	require.NoError(e.t, err)
	return differences
}

func (e *env) copyByKey(from, to string) {
	copier, err := copyChangelog(e.nc, from, to)
	require.NoError(e.t, err)
	require.NoError(e.t, copier.Run(e.timeout(10*time.Second)))
}

func (e *env) countOrders(group, input string, totals *state.Table[Total]) {
	require.NoError(e.t, totals.CreateChangelog(e.t.Context(), e.nc, input))
	loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup(group, []string{input}), addOrder(totals), totals.Opt())
	require.NoError(e.t, err)
	require.NoError(e.t, loop.Run(e.timeout(10*time.Second)))
}

func (e *env) requireEachTotal(changelog string, cents int64) {
	e.t.Helper()
	totals, err := loadTotals(e.timeout(time.Minute), e.nc, changelog)
	require.NoError(e.t, err)
	require.Len(e.t, totals, 100)
	for key, total := range totals {
		require.Equal(e.t, cents, total.Cents, key)
	}
}

func TestRebuildOfAWholeInputPassesBothChecks(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *env) {
		// Markers, aborted records and records without a key are neither missing nor misplaced.
		session := e.initialized("aborter")
		e.begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.write("no key")

		require.NoError(t, e.checkInput("orders"))
		require.NoError(t, rebuildTotals(e.timeout(10*time.Second), e.nc))
		require.Empty(t, e.differences("order-totals", "order-totals-v2"))
		_, err := kadm.NewClient(e.nc.KgoClient()).DeleteTopic(t.Context(), "order-totals")
		require.NoError(t, err)
		e.requireEachTotal("order-totals-v2", 100)
	})
}

func TestRebuildOfAGrownInputNeedsACopyByKey(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *env) {
		e.growOrders(6)
		require.ErrorContains(t, e.checkInput("orders"), "keys have moved", "even before a key is in two partitions")
		moved := state.NewTable("order-totals-6", state.JSON[Total](), state.AcceptOffsets())
		require.NoError(t, moved.CreateChangelog(t.Context(), e.nc, "orders"))
		e.copyByKey("order-totals", "order-totals-6")
		e.orderForEachCustomer(1)
		e.countOrders("totals", "orders", moved)
		require.ErrorContains(t, e.checkInput("orders"), "keys have moved")

		require.NoError(t, rebuildTotals(e.timeout(10*time.Second), e.nc))
		require.Len(t, e.differences("order-totals-6", "order-totals-v2"), 65, "a rebuild despite the check")

		e.copyByKey("orders", "orders-by-key")
		require.NoError(t, e.checkInput("orders-by-key"))
		e.countOrders("totals-v3", "orders-by-key", state.NewTable("order-totals-v3", state.JSON[Total]()))
		require.Empty(t, e.differences("order-totals-6", "order-totals-v3"))
		e.requireEachTotal("order-totals-v3", 101)
	})
}

func TestRebuildOfATrimmedInputFailsBothChecks(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *env) {
		var before kadm.Offsets
		before.AddOffset("orders", 2, 5, -1)
		deleted, err := kadm.NewClient(e.nc.KgoClient()).DeleteRecords(t.Context(), before)
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
		require.ErrorContains(t, e.checkInput("orders"), "not whole: partition 2 starts at offset 5")

		require.NoError(t, rebuildTotals(e.timeout(10*time.Second), e.nc))
		require.Len(t, e.differences("order-totals", "order-totals-v2"), 5, "keys that only the old table has")
		require.Len(t, e.differences("order-totals-v2", "order-totals"), 5, "keys that only the new table has")
		e.requireEachTotal("order-totals", 100)
	})
}

func TestRebuildCheckNoticesCompaction(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		compacted := map[string]*string{"cleanup.policy": new("compact")}
		_, err := kadm.NewClient(e.nc.KgoClient()).CreateTopic(t.Context(), 1, 1, compacted, "compacted")
		require.NoError(t, err)
		e.writeKeyed("compacted", "value", "a", "b", "b", "c")
		require.NoError(t, e.checkInput("compacted"))
		time.Sleep(2 * time.Hour) // the bubble's clock; the cleaner runs meanwhile
		require.ErrorContains(t, e.checkInput("compacted"), "not whole: partition 0 lacks offset 1")
	})
}

func TestRebuildChecksFailForAMissingTopic(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		require.ErrorIs(t, e.checkInput("misspelled"), kerr.UnknownTopicOrPartition)
		_, err := compareTables(e.timeout(time.Minute), e.nc, "misspelled", "orders")
		require.ErrorContains(t, err, "misspelled")
	})
}
