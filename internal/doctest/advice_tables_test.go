package doctest_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// unmarkedCodec is a registryCodec whose errors are not retriable.
type unmarkedCodec struct{ registryCodec }

func (c unmarkedCodec) Decode(data []byte) (Total, error) {
	total, err := c.registryCodec.Decode(data)
	if err != nil {
		return total, errors.New(err.Error())
	}
	return total, nil
}

// A new customer has no value to decode, so that order succeeds during the outage.
func TestRegistryOutageDeadLettersOrdersUnlessItsErrorIsMarkedAndReturned(t *testing.T) {
	rejectAll := func(totals *state.Table[Total]) txnloop.Handler {
		return txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if _, _, err := totals.Get(tx, r); err != nil {
				tx.Reject(r, err)
				return nil
			}
			return addOrder(totals)(ctx, tx, []*kgo.Record{r})
		})
	}
	const order = `{"cents": 100}`
	for name, c := range map[string]struct {
		isMarked bool
		handler  func(*state.Table[Total]) txnloop.Handler
		letters  []string
	}{
		"as advised":              {true, addOrder, nil},
		"the error is not marked": {false, addOrder, []string{order}},
		"every error is rejected": {true, rejectAll, []string{order}},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.writeKeyed("orders", order, "7", "7", "8")
				registry := registryCodec{state.JSON[Total](), time.Now().Add(3 * time.Minute)}
				var codec state.Codec[Total] = registry
				if !c.isMarked {
					codec = unmarkedCodec{registry}
				}
				totals := state.NewTable("order-totals", codec)
				require.NoError(t, totals.CreateChangelog(t.Context(), e.nc, "orders"))
				loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("totals", []string{"orders"}),
					c.handler(totals), totals.Opt(), txnloop.DeadLetters("bad-orders"))
				require.NoError(t, err)
				require.NoError(t, loop.Run(e.timeout(4*time.Minute)))
				require.EqualValues(t, 3, loop.Stats().Records)
				e.requireCommitted("bad-orders", c.letters...)
			})
		})
	}
}

func TestDuplicatePaymentsPassIfTheirProducerHasAnotherPartitioner(t *testing.T) {
	for name, isSame := range map[string]bool{"the same": true, "another": false} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				grown, err := kadm.NewClient(e.nc.KgoClient()).UpdatePartitions(t.Context(), 4, "payments")
				require.NoError(t, err)
				require.NoError(t, grown.Error())
				second := crc32Partitioner()
				if isSame {
					second = kgo.StickyKeyPartitioner(nil)
				}
				e.orderWith(kgo.StickyKeyPartitioner(nil), "payments")
				e.orderWith(second, "payments")
				require.NoError(t, dropDuplicates(e.timeout(10*time.Second), e.nc))
				passed, err := e.cluster.ReadCommitted(t.Context(), "unique-payments")
				require.NoError(t, err)
				if isSame {
					require.Len(t, passed, 100)
				} else {
					require.Greater(t, len(passed), 150)
				}
			}, txntest.SeedTopics(1, "unique-payments", "bad-payments"))
		})
	}
}

func TestTableLacksDeletedInputUntilItIsRebuiltFromAFullCopy(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		s := newTally(e)
		s.click(0, "a")
		require.NoError(t, s.run())
		s.click(0, "b", "b", "b")
		var logStart kadm.Offsets
		logStart.AddOffset(s.input, 0, 3, -1)
		deleted, err := s.admin().DeleteRecords(t.Context(), logStart)
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
		require.NoError(t, s.run(), "by default, the loop continues")
		require.Equal(t, map[string]int{"a": 1, "b": 1}, s.counts())

		s.input = "all-clicks"
		s.click(0, "a", "b", "b", "b") // from the other system
		s.rebuild()
		require.Equal(t, map[string]int{"a": 1, "b": 3}, s.counts())
	}, txntest.SeedTopics(1, "clicks", "all-clicks"))
}

// TestFailoverStepsThatTheRunbookForbidsMiscount shows what a reset does instead.
func TestRebuildOnAMirrorCountsResentRecordsOnce(t *testing.T) {
	withFailover(t, func(t *testing.T, f failover) {
		s := f.mirror
		f.copyRecords(s.input, 0, 4)
		f.copyRecords(s.changelog, 0, 6)
		f.copyOffset(2)
		s.mismatch()
		s.click(0, "a", "b") // the records that the mirror lacks
		s.rebuild()
		require.Equal(t, map[string]int{"a": 3, "b": 3}, s.counts())
	})
}

// TestAnEmptyChangelogCopyPassesTheCheckAndMustBeRebuilt shows what an empty topic with the old name does instead.
func TestFailoverKeepsTheValuesIfTheServiceNamesTheRenamedChangelog(t *testing.T) {
	withFailover(t, func(t *testing.T, f failover) {
		s := f.mirror
		s.changelog = "east." + s.changelog
		s.table()
		for _, r := range f.original.recordsOf(f.original.changelog) {
			s.put(&kgo.Record{Topic: s.changelog, Key: r.Key, Value: r.Value, Headers: r.Headers, Timestamp: r.Timestamp})
		}
		f.copyRecords(s.input, 0, 6)
		f.copyOffset(4)
		require.Contains(t, s.mismatch(), "the values belong to offset 6 ")
		s.resetOffset(6)
		s.acceptAndContinue()
		require.Equal(t, map[string]int{"a": 4, "b": 4}, s.counts())
	})
}

// The share group may lock 100 records. TestMoreRecordLocksLetMoreRecordsPassAPostponedOne shows that only 99 pass
// if the handler postpones the order itself.
func TestShareGroupThatMovesADelayedOrderToARetryTopicIsNotBlocked(t *testing.T) {
	window := txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.partition.max.record.locks": "100"}))
	withRunbookShareGroup(t, map[string]string{}, func(t *testing.T, e *env) {
		orders := []*kgo.Record{{Topic: "orders", Value: []byte("later")}}
		for range 150 {
			orders = append(orders, &kgo.Record{Topic: "orders"})
		}
		e.produce(orders[:100]...)
		e.produce(orders[100:]...)
		due := time.Now().Add(time.Minute)
		handle := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			switch wait := time.Until(due); {
			case string(r.Value) != "later" || wait <= 0:
				return billInLoop(ctx, tx, r)
			case r.Topic == "orders-retry":
				return txnloop.Postpone(wait)
			}
			tx.Produce(ctx, &kgo.Record{Topic: "orders-retry", Value: r.Value}, nil)
			return nil
		})
		billsAfter := func(source txnloop.Source, d time.Duration) int {
			loop, err := txnloop.New(e.nc, source, handle)
			require.NoError(t, err)
			require.NoError(t, loop.Run(e.timeout(d)))
			bills, err := e.cluster.ReadCommitted(t.Context(), "bills")
			require.NoError(t, err)
			return len(bills)
		}
		require.Equal(t, 150, billsAfter(txnloop.ShareGroup("shipping", []string{"orders"}), 10*time.Second))
		require.Equal(t, 151, billsAfter(txnloop.ConsumerGroup("retries", []string{"orders-retry"}), time.Minute))
	}, window, txntest.SeedTopics(1, "orders-retry"))
}
