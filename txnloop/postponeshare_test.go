package txnloop_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// withWindowOf100 runs a test on a share group with two partitions.
func withWindowOf100(t *testing.T, test func(*kit)) {
	small := withClaims
	small.cluster = []txntest.Opt{txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.partition.max.record.locks": "100"}))}
	on(t, []setup{small}, 2, test)
}

func (p *process) requireHealthyFor(d time.Duration) {
	p.k.Helper()
	for range d / time.Second {
		p.k.pass(time.Second)
		require.NoError(p.k, p.Status().Err)
	}
}

func TestPostponedShareRecordIsAnErrorOnlyWhileItBlocks(t *testing.T) {
	for name, tc := range map[string]struct {
		times int
		opt   txnloop.Opt
	}{
		"serial":      {1, txnloop.Concurrency(1)},
		"repeatedly":  {90, txnloop.Concurrency(1)},
		"concurrency": {1, txnloop.Concurrency(4)},
		"members":     {1, txnloop.Members(3)},
	} {
		t.Run(name, func(t *testing.T) {
			withWindowOf100(t, func(k *kit) {
				k.upload(1, 100, nil)
				delay := 90 * time.Second / time.Duration(tc.times)
				p := k.run(oneByOne(k.deciding(new(tryLog), postponingFirst(delay, tc.times))), tc.opt)
				p.requireHealthyFor(time.Minute) // the window is full, but no record is beyond it

				k.upload(1, 1, nil)
				k.upload(0, 10, nil)
				k.pass(15 * time.Second)
				require.EqualValues(k, 109, p.Stats().Records)
				require.ErrorContains(k, p.Status().Err, "offset 0 is postponed, and blocks the records from offset 100 on")
				require.True(k, p.Status().Ready, "KtxnLoopFailing requires it")
				require.Len(k, p.said("blocks its partition"), 1)

				p.awaitRecords(111)
				k.pass(6 * time.Second)
				p.requireNoFailure()
			})
		})
	}
}

func TestBlockingPostponementHidesNoFailure(t *testing.T) {
	withWindowOf100(t, func(k *kit) {
		k.upload(0, 150, nil)
		p := k.run(oneByOne(k.deciding(new(tryLog), func(r *kgo.Record, try int) error {
			if r.Partition == 1 {
				return txnloop.Retriable(errBad)
			}
			return postponingFirst(time.Hour, 1)(r, try)
		})))
		k.pass(50 * time.Second)
		require.ErrorContains(k, p.Status().Err, "is postponed")
		k.upload(1, 1, nil)
		p.awaitFailure("handle")
		require.ErrorIs(k, p.Status().Err, errBad)
	})
}

func TestShareRetryTopicThatMovesIsHealthy(t *testing.T) {
	withWindowOf100(t, func(k *kit) {
		k.upload(0, 600, nil)
		p := k.run(oneByOne(k.deciding(new(tryLog), func(_ *kgo.Record, try int) error {
			if try == 1 {
				return txnloop.Postpone(15 * time.Second)
			}
			return nil
		})))
		p.requireHealthyFor(time.Minute)
		require.Positive(k, p.Stats().Records)
	})
}

func TestPostponedShareRecordBlocksNothingWhileTheWindowHasWork(t *testing.T) {
	withWindowOf100(t, func(k *kit) {
		k.upload(0, 200, nil)
		p := k.run(oneByOne(k.deciding(new(tryLog), func(r *kgo.Record, try int) error {
			time.Sleep(4 * time.Second) // the bubble's clock
			return postponingFirst(time.Hour, 1)(r, try)
		})))
		p.requireHealthyFor(90 * time.Second)
	})
}

func TestPostponementBeyondTheLockDurationWarnsOnce(t *testing.T) {
	for name, tc := range map[string]struct {
		delay, runFor time.Duration
		times         int
		warns         bool
	}{
		"long":       {delay: time.Hour, times: 1, runFor: 20 * time.Second, warns: true},
		"early stop": {delay: time.Hour, times: 1, warns: true},
		"adding up":  {delay: 10 * time.Second, times: 4, runFor: 40 * time.Second, warns: true},
		"short":      {delay: time.Second, times: 1, runFor: 40 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, bothGroups, 2, func(k *kit) {
				k.produce(2)
				p := k.run(oneByOne(k.deciding(new(tryLog), postponingFirst(tc.delay, tc.times))))
				p.awaitRecords(1)
				k.pass(time.Second + tc.runFor)
				if tc.runFor == 0 {
					require.NoError(k, p.stop())
				}
				want := 0
				if tc.warns && k.share {
					want = 1
				}
				require.Len(k, p.said("postponed for longer"), want)
			})
		})
	}
}

func TestStandstillBeginsAtTheLastRecordAndEndsAtAPause(t *testing.T) {
	withWindowOf100(t, func(k *kit) {
		k.upload(0, 90, nil)
		p := k.run(oneByOne(k.deciding(new(tryLog), postponingFirst(time.Hour, 1))))
		k.pass(41 * time.Second)
		k.upload(0, 20, nil)
		p.requireHealthyFor(25 * time.Second)
		k.pass(15 * time.Second)
		require.ErrorContains(k, p.Status().Err, "is postponed")
		p.Pause()
		k.pass(5 * time.Second)
		require.NoError(k, p.Status().Err)
	})
}

// docs/reference/txnloop-failures.md advises a consumer group for long delays, and docs/runbooks.md advises against
// restarting a share group that has a postponed record.
func TestLongPostponementSurvivesRestartsOnlyInAConsumerGroup(t *testing.T) {
	const delay, deliveryLimit = 3 * time.Minute, 5 // the delay outlasts six locks
	for _, restarts := range []int{0, deliveryLimit} {
		t.Run(fmt.Sprint(restarts, " restarts"), func(t *testing.T) {
			on(t, bothGroups, 1, func(k *kit) {
				k.produce(1)
				var calls callLog
				whenDue := oneByOne(calls.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					if wait := time.Until(recs[0].Timestamp.Add(delay)); wait > 0 {
						return txnloop.Postpone(wait)
					}
					return k.mirror(ctx, tx, recs)
				}))
				opts := []txnloop.Opt{txnloop.DeadLetters(k.letters)}
				for range restarts {
					require.Empty(k, k.read(k.letters), "the record has deliveries left")
					before := calls.count()
					p := k.run(whenDue, opts...)
					k.eventually("the record is postponed", func() bool { return calls.count() > before })
					require.NoError(k, p.stop())
				}
				require.Empty(k, k.read(k.out), "the record is not due yet")
				if k.share && restarts == deliveryLimit {
					k.finished(0)
					return
				}
				p := k.run(whenDue, opts...)
				k.pass(delay + time.Minute)
				require.NoError(k, p.stop())
				k.finished()
			})
		})
	}
}

// postponeInShareGroup runs a loop for 10 s. It postpones the order "later", and bills all others.
func postponeInShareGroup(e *bubble.Env) {
	handle := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if string(r.Value) == "later" {
			return txnloop.Postpone(time.Hour)
		}
		return billInLoop(ctx, tx, r)
	}
	loop, err := txnloop.New(e.Client, txnloop.ShareGroup("shipping", []string{"orders"}), txnloop.Each(handle), txnloop.DeadLetters("bad-orders"))
	require.NoError(e.T, err)
	require.NoError(e.T, loop.Run(e.Within(10*time.Second)))
}

// The embedded cluster applies only the brokers' setting, and not the group's.
// docs/runbooks.md advises raising share.partition.max.record.locks to buy time.
func TestMoreRecordLocksLetMoreRecordsPassAPostponedOne(t *testing.T) {
	t.Parallel()
	for locks, passing := range map[string]int{"100": 99, "200": 150} {
		t.Run(locks, func(t *testing.T) {
			window := txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.partition.max.record.locks": locks}))
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.SetUpShareGroup("shipping")
				orders := []*kgo.Record{{Topic: "orders", Value: []byte("later")}}
				for range 150 {
					orders = append(orders, &kgo.Record{Topic: "orders"})
				}
				e.Produce(orders[:100]...) // Kafka locks whole batches
				e.Produce(orders[100:]...)
				postponeInShareGroup(e)
				bills, err := e.Cluster.ReadCommitted(t.Context(), "bills")
				require.NoError(t, err)
				require.Len(t, bills, passing)
			}, window)
		})
	}
}

// The share group may lock 100 records. TestMoreRecordLocksLetMoreRecordsPassAPostponedOne shows that only 99 pass
// if the handler postpones the order itself.
// docs/runbooks.md advises the retry topic.
func TestShareGroupThatMovesADelayedOrderToARetryTopicIsNotBlocked(t *testing.T) {
	t.Parallel()
	window := txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.partition.max.record.locks": "100"}))
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.SetUpShareGroup("shipping")
		orders := []*kgo.Record{{Topic: "orders", Value: []byte("later")}}
		for range 150 {
			orders = append(orders, &kgo.Record{Topic: "orders"})
		}
		e.Produce(orders[:100]...)
		e.Produce(orders[100:]...)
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
			loop, err := txnloop.New(e.Client, source, handle)
			require.NoError(t, err)
			require.NoError(t, loop.Run(e.Within(d)))
			bills, err := e.Cluster.ReadCommitted(t.Context(), "bills")
			require.NoError(t, err)
			return len(bills)
		}
		require.Equal(t, 150, billsAfter(txnloop.ShareGroup("shipping", []string{"orders"}), 10*time.Second))
		require.Equal(t, 151, billsAfter(txnloop.ConsumerGroup("retries", []string{"orders-retry"}), time.Minute))
	}, window, txntest.SeedTopics(1, "orders-retry"))
}
