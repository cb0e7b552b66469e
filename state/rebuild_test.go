package state_test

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

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// docs/reference/state-rebuild.md has the steps that these tests follow, and shows the functions before the first test.

func rebuildTotals(ctx context.Context, nc *netclient.Client) error {
	totals := state.NewTable("order-totals-v2", state.JSON[Total]())
	if err := totals.CreateChangelog(ctx, nc, "orders"); err != nil {
		return err
	}
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("totals-v2", []string{"orders"}),
		addOrder(totals), totals.Opt(), txnloop.DeadLetters("bad-orders-v2"))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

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

func TestRebuildOfAWholeInputPassesBothChecks(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *bubble.Env) {
		// Markers, aborted records and records without a key are neither missing nor misplaced.
		session := e.Initialized("aborter")
		e.Begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.Write("no key")

		require.NoError(t, checkInputOf(e, "orders"))
		require.NoError(t, rebuildTotals(e.Within(10*time.Second), e.Client))
		require.Empty(t, differences(e, "order-totals", "order-totals-v2"))
		_, err := kadm.NewClient(e.Client.KgoClient()).DeleteTopic(t.Context(), "order-totals")
		require.NoError(t, err)
		requireEachTotal(e, "order-totals-v2", 100)
	})
}

func TestRebuildOfAGrownInputNeedsACopyByKey(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *bubble.Env) {
		growOrders(e, 6)
		require.ErrorContains(t, checkInputOf(e, "orders"), "keys have moved", "even before a key is in two partitions")
		moved := state.NewTable("order-totals-6", state.JSON[Total](), state.AcceptOffsets())
		require.NoError(t, moved.CreateChangelog(t.Context(), e.Client, "orders"))
		copyByKey(e, "order-totals", "order-totals-6")
		orderForEachCustomer(e, 1)
		countOrders(e, "totals", "orders", moved)
		require.ErrorContains(t, checkInputOf(e, "orders"), "keys have moved")

		require.NoError(t, rebuildTotals(e.Within(10*time.Second), e.Client))
		require.Len(t, differences(e, "order-totals-6", "order-totals-v2"), 65, "a rebuild despite the check")

		copyByKey(e, "orders", "orders-by-key")
		require.NoError(t, checkInputOf(e, "orders-by-key"))
		countOrders(e, "totals-v3", "orders-by-key", state.NewTable("order-totals-v3", state.JSON[Total]()))
		require.Empty(t, differences(e, "order-totals-6", "order-totals-v3"))
		requireEachTotal(e, "order-totals-v3", 101)
	})
}

func TestRebuildOfATrimmedInputFailsBothChecks(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *bubble.Env) {
		var before kadm.Offsets
		before.AddOffset("orders", 2, 5, -1)
		deleted, err := kadm.NewClient(e.Client.KgoClient()).DeleteRecords(t.Context(), before)
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
		require.ErrorContains(t, checkInputOf(e, "orders"), "not whole: partition 2 starts at offset 5")

		require.NoError(t, rebuildTotals(e.Within(10*time.Second), e.Client))
		require.Len(t, differences(e, "order-totals", "order-totals-v2"), 5, "keys that only the old table has")
		require.Len(t, differences(e, "order-totals-v2", "order-totals"), 5, "keys that only the new table has")
		requireEachTotal(e, "order-totals", 100)
	})
}

func TestRebuildCheckNoticesCompaction(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		compacted := map[string]*string{"cleanup.policy": new("compact")}
		_, err := kadm.NewClient(e.Client.KgoClient()).CreateTopic(t.Context(), 1, 1, compacted, "compacted")
		require.NoError(t, err)
		e.WriteKeyed("compacted", "value", "a", "b", "b", "c")
		require.NoError(t, checkInputOf(e, "compacted"))
		bubble.Pass(2 * time.Hour) // the cleaner runs meanwhile
		require.ErrorContains(t, checkInputOf(e, "compacted"), "not whole: partition 0 lacks offset 1")
	})
}

func TestRebuildChecksFailForAMissingTopic(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		require.ErrorIs(t, checkInputOf(e, "misspelled"), kerr.UnknownTopicOrPartition)
		_, err := compareTables(e.Within(time.Minute), e.Client, "misspelled", "orders")
		require.ErrorContains(t, err, "misspelled")
	})
}

func TestCheckOfTheInputMustReadAbortedRecords(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("aborter")
		e.Begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.Write("committed")
		require.NoError(t, checkInputOf(e, "orders"))
		opts := append(e.Cluster.Opts(), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		require.ErrorContains(t, checkInput(e.Within(time.Minute), "orders", kgo.StickyKeyPartitioner(nil), opts...), "not whole")
	})
}

func TestOldTableContinuesAfterAnAbandonedRebuild(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *bubble.Env) {
		orderForEachCustomer(e, 1)
		require.NoError(t, rebuildTotals(e.Within(10*time.Second), e.Client))
		require.Len(t, differences(e, "order-totals", "order-totals-v2"), 100)
		require.NoError(t, runTotals(e.Within(10*time.Second), e.Client))
		requireEachTotal(e, "order-totals", 101)
	})
}
