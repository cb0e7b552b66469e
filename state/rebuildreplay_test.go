package state_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// These tests follow "Replayed dead letters" in docs/reference/state-rebuild.md.

// withReplayedOrders has the group "totals" add 1,000 orders of a cent. A bug rejects 300 of them. After the fix,
// these are sent back as by "ktxn dlq replay", with a tag for the group or without one.
func withReplayedOrders(t *testing.T, isTagged bool, test func(*testing.T, *bubble.Env)) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		var orders []*kgo.Record
		for range 1000 {
			orders = append(orders, &kgo.Record{Topic: "orders", Key: []byte("7"), Value: []byte(`{"cents": 1}`)})
		}
		e.Produce(orders...)
		totals := state.NewTable("order-totals", state.JSON[Total]())
		require.NoError(t, totals.CreateChangelog(t.Context(), e.Client, "orders"))
		buggy := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if r.Offset < 300 {
				tx.Reject(r, errors.New("a bug"))
				return nil
			}
			return addOrder(totals)(ctx, tx, []*kgo.Record{r})
		})
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("totals", []string{"orders"}),
			buggy, totals.Opt(), txnloop.DeadLetters("bad-orders"))
		require.NoError(t, err)
		require.NoError(t, loop.Run(e.Within(10*time.Second)))

		letters, err := e.Cluster.ReadCommitted(t.Context(), "bad-orders")
		require.NoError(t, err)
		require.Len(t, letters, 300)
		copies := make([]*kgo.Record, len(letters))
		for i, letter := range letters {
			copies[i] = &kgo.Record{Topic: "orders", Key: letter.Key, Value: letter.Value}
			if isTagged {
				copies[i].Headers = []kgo.RecordHeader{replaytag.For(copies[i], "totals")}
			}
		}
		e.Produce(copies...)
		require.NoError(t, runTotals(e.Within(10*time.Second), e.Client))
		requireTotal(e, "order-totals", 1000)
		test(t, e)
	}, txntest.SeedTopics(1, "bad-orders-v2"))
}

func TestRebuildCountsReplayedOrdersOnce(t *testing.T) {
	withReplayedOrders(t, true, func(t *testing.T, e *bubble.Env) {
		require.NoError(t, rebuildTotals(e.Within(10*time.Second), e.Client))
		requireTotal(e, "order-totals-v2", 1000)
	})
}

func TestRebuildCountsUntaggedReplaysTwice(t *testing.T) {
	withReplayedOrders(t, false, func(t *testing.T, e *bubble.Env) {
		require.NoError(t, rebuildTotals(e.Within(10*time.Second), e.Client))
		requireTotal(e, "order-totals-v2", 1300)
	})
}

func TestRebuildUnderTheOldGroupCountsReplaysTwice(t *testing.T) {
	withReplayedOrders(t, true, func(t *testing.T, e *bubble.Env) {
		adm := kadm.NewClient(e.Client.KgoClient())
		_, err := adm.DeleteTopic(t.Context(), "order-totals")
		require.NoError(t, err)
		var earliest kadm.Offsets
		earliest.AddOffset("orders", 0, 0, -1)
		require.NoError(t, adm.CommitAllOffsets(t.Context(), "totals", earliest))
		require.NoError(t, runTotals(e.Within(10*time.Second), e.Client))
		requireTotal(e, "order-totals", 1300)
	})
}

func TestReplayOfTheOldDeadLettersAfterARebuildCountsThemTwice(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.WriteKeyed("orders", `{"cents": 100}`, "7") // the old loop has rejected this order
		require.NoError(t, rebuildTotals(e.Within(10*time.Second), e.Client))
		requireTotal(e, "order-totals-v2", 100)

		replayed := &kgo.Record{Topic: "orders", Key: []byte("7"), Value: []byte(`{"cents": 100}`)}
		replayed.Headers = []kgo.RecordHeader{replaytag.For(replayed, "totals-v2")}
		e.Produce(replayed)
		require.NoError(t, rebuildTotals(e.Within(10*time.Second), e.Client))
		requireTotal(e, "order-totals-v2", 200)
	}, txntest.SeedTopics(1, "bad-orders-v2"))
}

func TestRebuildCanSkipUntaggedCopiesByTheirOrigin(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.WriteKeyed("orders", `{"cents": 100}`, "7")
		replayed := &kgo.Record{Topic: "orders", Key: []byte("7"), Value: []byte(`{"cents": 100}`)}
		replayed.Headers = []kgo.RecordHeader{replaytag.Origin{Topic: "orders", UnixMilli: time.Now().UnixMilli()}.HeaderFor(replayed)}
		e.Produce(replayed)
		countOrders(e, "careless", "orders", state.NewTable("careless-totals", state.JSON[Total]()))
		requireTotal(e, "careless-totals", 200)

		totals := state.NewTable("order-totals-v2", state.JSON[Total]())
		require.NoError(t, totals.CreateChangelog(t.Context(), e.Client, "orders"))
		skipCopies := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == "__ktxn.origin" }) {
				return nil
			}
			return addOrder(totals)(ctx, tx, []*kgo.Record{r})
		})
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("totals-v2", []string{"orders"}), skipCopies, totals.Opt())
		require.NoError(t, err)
		require.NoError(t, loop.Run(e.Within(10*time.Second)))
		requireTotal(e, "order-totals-v2", 100)
	})
}
