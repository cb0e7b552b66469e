package doctest_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestRunbookSkipsAStuckRecordByRejectingItAndNotByAReset(t *testing.T) {
	errStuck := errors.New("stuck")
	// bill runs a loop that treats the order "stuck" with onStuck, and bills all others.
	bill := func(e *env, onStuck func(*txnloop.Tx, *kgo.Record) error, opts ...txnloop.Opt) error {
		handle := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if string(r.Value) == "stuck" {
				return onStuck(tx, r)
			}
			tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
			return nil
		}
		loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("billing", []string{"orders"}), txnloop.Each(handle),
			append(opts, txnloop.Concurrency(4), txnloop.CommitPastGaps())...)
		require.NoError(e.t, err)
		return loop.Run(e.timeout(10 * time.Second))
	}
	fail := func(*txnloop.Tx, *kgo.Record) error { return txnloop.Retriable(errStuck) }
	reject := func(tx *txnloop.Tx, r *kgo.Record) error {
		tx.Reject(r, errStuck)
		return nil
	}
	withStuckOrder := func(name string, test func(*testing.T, *env)) {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("stuck", "later")
				require.NoError(t, bill(e, fail))
				e.requireCommitted("bills", "later")
				test(t, e)
			})
		})
	}
	withStuckOrder("reject", func(t *testing.T, e *env) {
		require.ErrorIs(t, bill(e, reject), errStuck, "without DeadLetters")
		require.NoError(t, bill(e, reject, txnloop.DeadLetters("bad-orders")))
		e.requireCommitted("bad-orders", "stuck")
		e.requireCommitted("bills", "later")
	})
	withStuckOrder("reset", func(t *testing.T, e *env) {
		(&tally{env: e, group: "billing", input: "orders"}).resetOffset(1)
		require.NoError(t, bill(e, fail))
		e.requireCommitted("bills", "later", "later")
	})
}

// The last commit changes no value, so the offset that fits the changelog is before the one where the group was.
func TestRunbookResetToTheFormerOffsetRepeatsNothingAndAcceptOffsetsHidesTheNextMistake(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		s := newTally(e)
		s.click(0, "a", "a", "not counted", "not counted")
		run := func(opts ...state.Opt) error {
			counts := s.table(opts...)
			handle := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Key}, nil)
				if string(r.Key) != "a" {
					return nil
				}
				n, _, err := counts.Get(tx, r)
				if err != nil {
					return err
				}
				return counts.Set(tx, r, n+1)
			}
			loop, err := txnloop.New(s.nc, txnloop.ConsumerGroup(s.group, []string{s.input}), txnloop.Each(handle), counts.Opt())
			require.NoError(t, err)
			return loop.Run(s.timeout(10 * time.Second))
		}
		require.NoError(t, run())
		s.click(0, "not counted")
		require.NoError(t, run())

		s.resetOffset(0)
		require.ErrorIs(t, run(), state.ErrMismatch)
		s.resetOffset(5)
		require.NoError(t, run(state.AcceptOffsets()))
		require.NoError(t, run())
		require.Len(t, s.recordsOf("bills"), 5)
		require.Equal(t, map[string]int{"a": 2}, s.counts())

		s.resetOffset(0)
		require.NoError(t, run(state.AcceptOffsets()))
		require.Equal(t, map[string]int{"a": 4}, s.counts())
	}, txntest.SeedTopics(1, "clicks"))
}

// Each key was clicked three times, and is clicked once more after the failover.
func TestFailoverStepsThatTheRunbookForbidsMiscount(t *testing.T) {
	for name, c := range map[string]struct {
		inputFrom, inputTo int // the records of the input that the mirror has
		mistake            func(s *tally)
		want               int // 4 would be exact
	}{
		"accepting the mirrored offset": {0, 6, func(s *tally) { s.acceptAndContinue() }, 6},
		"producing before the reset": {0, 4, func(s *tally) {
			s.click(0, "a", "b")
			s.resetOffset(6)
			require.NoError(s.t, s.run(state.AcceptOffsets()))
		}, 3},
		"sending the missing records again": {0, 4, func(s *tally) {
			s.resetOffset(6)
			s.click(0, "a", "b")
			s.acceptAndContinue()
		}, 5},
		"the original's offset on a mirror that changes offsets": {2, 6, func(s *tally) {
			s.click(0, "a", "b")
			s.resetOffset(6)
			require.NoError(s.t, s.run(state.AcceptOffsets()))
		}, 3},
		"accepting the translated offset": {2, 6, func(s *tally) { s.acceptAndContinue() }, 5},
	} {
		t.Run(name, func(t *testing.T) {
			withFailover(t, func(t *testing.T, f failover) {
				s := f.mirror
				f.copyRecords(s.input, c.inputFrom, c.inputTo)
				f.copyRecords(s.changelog, 0, 6)
				f.copyOffset(2)
				s.mismatch()
				c.mistake(s)
				require.Equal(t, map[string]int{"a": c.want, "b": c.want}, s.counts())
			})
		})
	}
}

// withRunbookShareGroup has the share group "shipping" with further settings, and a claim log.
func withRunbookShareGroup(t *testing.T, settings map[string]string, test func(*testing.T, *env), opts ...txntest.Opt) {
	withCluster(t, func(t *testing.T, e *env) {
		settings["share.auto.offset.reset"], settings["share.isolation.level"] = "earliest", "read_committed"
		require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), e.nc, "shipping", settings))
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), e.nc, "ktxn-claims", nil))
		test(t, e)
	}, opts...)
}

// postponeInShareGroup runs a loop for 10 s. It postpones the order "later", and bills all others.
func (e *env) postponeInShareGroup() {
	handle := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if string(r.Value) == "later" {
			return txnloop.Postpone(time.Hour)
		}
		tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
		return nil
	}
	loop, err := txnloop.New(e.nc, txnloop.ShareGroup("shipping", []string{"orders"}), txnloop.Each(handle), txnloop.DeadLetters("bad-orders"))
	require.NoError(e.t, err)
	require.NoError(e.t, loop.Run(e.timeout(10*time.Second)))
}

func TestRestartsTakeAPostponedShareRecordToItsDeliveryLimit(t *testing.T) {
	withRunbookShareGroup(t, map[string]string{}, func(_ *testing.T, e *env) {
		e.write("later")
		for range 5 { // the default of share.delivery.count.limit
			e.requireCommitted("bad-orders")
			e.postponeInShareGroup()
		}
		e.requireCommitted("bad-orders", "later")
	})
}

// The embedded cluster applies only the brokers' setting, and not the group's.
func TestMoreRecordLocksLetMoreRecordsPassAPostponedOne(t *testing.T) {
	for locks, passing := range map[string]int{"100": 99, "200": 150} {
		t.Run(locks, func(t *testing.T) {
			window := txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.partition.max.record.locks": locks}))
			withRunbookShareGroup(t, map[string]string{}, func(t *testing.T, e *env) {
				orders := []*kgo.Record{{Topic: "orders", Value: []byte("later")}}
				for range 150 {
					orders = append(orders, &kgo.Record{Topic: "orders"})
				}
				e.produce(orders[:100]...) // Kafka locks whole batches
				e.produce(orders[100:]...)
				e.postponeInShareGroup()
				bills, err := e.cluster.ReadCommitted(t.Context(), "bills")
				require.NoError(t, err)
				require.Len(t, bills, passing)
			}, window)
		})
	}
}

func TestLocksOutlastSlowWorkIfTheyAreLongerFewerOrRenewed(t *testing.T) {
	for name, c := range map[string]struct {
		lockMillis string
		opts       []shareconsumer.Opt
		losesLocks bool
	}{
		"no remedy":     {"30000", nil, true},
		"longer locks":  {"60000", nil, false},
		"fewer records": {"30000", []shareconsumer.Opt{shareconsumer.MaxRecords(1)}, false},
		"AutoRenew":     {"30000", []shareconsumer.Opt{shareconsumer.AutoRenew()}, false},
	} {
		t.Run(name, func(t *testing.T) {
			withRunbookShareGroup(t, map[string]string{"share.record.lock.duration.ms": c.lockMillis}, func(t *testing.T, e *env) {
				for range 4 {
					e.produce(&kgo.Record{Topic: "orders"})
				}
				consumer, err := shareconsumer.New(e.nc, "shipping", append(c.opts, shareconsumer.Topics("orders"))...)
				require.NoError(t, err)
				isRedelivered := false
				for r, err := range consumer.Records(e.timeout(90 * time.Second)) {
					if err != nil {
						continue
					}
					isRedelivered = isRedelivered || r.DeliveryCount() > 1
					time.Sleep(11 * time.Second) // the bubble's clock
					r.Ack(kgo.AckAccept)
				}
				_ = consumer.Close(t.Context()) // it may report the lost locks
				require.Equal(t, c.losesLocks, isRedelivered)
			})
		})
	}
}

// startReplica initializes a publisher with a client of its own, as another process would.
func (e *env) startReplica(prefix string) (*publisher.Publisher, error) {
	nc, err := e.cluster.NewClient()
	require.NoError(e.t, err)
	e.t.Cleanup(nc.Close)
	pub, err := publisher.New(nc, prefix)
	require.NoError(e.t, err)
	e.t.Cleanup(func() { _ = pub.Close(context.Background()) }) // fails if the test has fenced it
	return pub, pub.Initialize(e.timeout(time.Minute))
}

func TestReplicasNeedTheirOwnPrefixAndAFencedOneNeedsARestart(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		start := func(prefix string) *publisher.Publisher {
			pub, err := e.startReplica(prefix)
			require.NoError(t, err)
			return pub
		}
		publish := func(pub *publisher.Publisher) error {
			return pub.Publish(e.timeout(time.Minute), &kgo.Record{Topic: "orders"})
		}
		first := start("pod-0-")
		require.NoError(t, publish(start("pod-1-")))
		require.NoError(t, publish(first))

		twin := start("pod-0-")
		require.True(t, txnsession.IsFenced(publish(first)))
		require.NoError(t, twin.Close(t.Context()))
		require.True(t, txnsession.IsFenced(publish(first)), "although the other process is gone")
		require.NoError(t, publish(start("pod-0-")))
	})
}

// A partition below its minimum ISR accepts no marker.
func TestRestartedPublisherWaitsForAMarkerThatTheRunningOneCanIgnore(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		running, err := e.startReplica("pod-0-")
		require.NoError(t, err)
		resume := e.cluster.StallMarkers()
		require.NoError(t, running.Publish(e.timeout(time.Minute), &kgo.Record{Topic: "orders"}))
		require.NoError(t, running.Publish(e.timeout(time.Minute), &kgo.Record{Topic: "bills"}))
		_, err = e.startReplica("pod-0-")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		resume()
		_, err = e.startReplica("pod-0-")
		require.NoError(t, err)
	})
}

func TestTableThatCommittedPastGapsIsExactAfterTheAdvisedRebuild(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		s := newTally(e)
		s.click(0, "waits", "b")
		counts := s.table()
		handle := func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if string(r.Key) == "waits" {
				return txnloop.Postpone(time.Hour)
			}
			return counts.Set(tx, r, 1)
		}
		loop, err := txnloop.New(s.nc, txnloop.ConsumerGroup(s.group, []string{s.input}), txnloop.Each(handle),
			counts.Opt(), txnloop.Concurrency(2), txnloop.CommitPastGaps())
		require.NoError(t, err)
		require.NoError(t, loop.Run(s.timeout(10*time.Second)))
		s.resetOffset(0) // the same offset, but without the list of finished records
		require.ErrorContains(t, s.run(), "committed past gaps have changed")
		s.rebuild()
		require.Equal(t, map[string]int{"waits": 1, "b": 1}, s.counts())
	}, txntest.SeedTopics(1, "clicks"))
}
