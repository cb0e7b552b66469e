package doctest_test

// These tests run the advice of the pages about share groups, each beside the mistake that it prevents.

import (
	"context"
	"crypto/rand"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// failingFor returns a function that fails with errDown until d has passed.
func failingFor(d time.Duration) func() error {
	recovery := time.Now().Add(d)
	return func() error {
		if time.Now().Before(recovery) {
			return errDown
		}
		return nil
	}
}

// billAfter returns a billFunc that fails for as long as call does.
func billAfter(call func() error) billFunc {
	return func(order *shareconsumer.Record) (*kgo.Record, error) {
		if err := call(); err != nil {
			return nil, err
		}
		return billOrder(order)
	}
}

func TestHeldShareRecordOutlastsAnOutage(t *testing.T) {
	const outage = 3 * time.Minute // six locks
	t.Run("worker", func(t *testing.T) {
		withCluster(t, func(t *testing.T, e *env) {
			e.write("tea")
			require.NoError(t, runWorker(e.timeout(outage+10*time.Second), e.nc, "biller-0", billAfter(failingFor(outage))))
			e.requireCommitted("bills", "tea")
		})
	})
	t.Run("consumer", func(t *testing.T) {
		withCluster(t, func(t *testing.T, e *env) {
			e.startAtEarliest("notifications")
			e.write("tea")
			call := failingFor(outage)
			var handledIn []int32
			require.NoError(t, consumeShared(e.timeout(outage+time.Minute), e.nc, func(_ context.Context, r *shareconsumer.Record) error {
				err := call()
				if err == nil {
					handledIn = append(handledIn, r.DeliveryCount())
				}
				return err
			}))
			require.Equal(t, []int32{1}, handledIn, "deliveries")
		})
	})
	t.Run("a released record is dropped", func(t *testing.T) {
		withCluster(t, func(t *testing.T, e *env) {
			e.startAtEarliest("notifications")
			e.write("tea")
			consumer, err := shareconsumer.New(e.nc, "notifications", shareconsumer.Topics("orders"), shareconsumer.AutoRenew())
			require.NoError(t, err)
			call, deliveries := failingFor(10*time.Second), 0
			for r, err := range consumer.Records(e.timeout(time.Minute)) {
				require.NoError(t, err)
				require.Error(t, call(), "a delivery after the outage")
				deliveries++
				r.Ack(kgo.AckRelease)
			}
			require.NoError(t, consumer.Close(t.Context()))
			require.Equal(t, 5, deliveries)
		})
	})
}

func TestRestartsDuringAnOutageDropOrdersAtTheDeliveryLimit(t *testing.T) {
	for limit, billed := range map[int][]string{5: nil, 10: {"tea"}} {
		t.Run(strconv.Itoa(limit), func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				settings := map[string]string{"share.delivery.count.limit": strconv.Itoa(limit)}
				require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), e.nc, "shared-billing", settings))
				e.write("tea")
				for range 5 {
					require.NoError(t, runWorker(e.timeout(10*time.Second), e.nc, "biller-0", billAfter(failingFor(time.Hour))))
				}
				require.NoError(t, shareWorker(e.timeout(time.Minute), e.nc))
				e.requireCommitted("bills", billed...)
			})
		})
	}
}

func TestShareWorkerKeepsItsOrdersWhileAnOutputPartitionHasNoLeader(t *testing.T) {
	const outage = 7 * time.Minute
	withCluster(t, func(t *testing.T, e *env) {
		e.write("tea")
		restore, err := e.cluster.TakeOffline("bills", 0)
		require.NoError(t, err)
		time.AfterFunc(outage, restore)
		bill := func(order *shareconsumer.Record) (*kgo.Record, error) {
			require.EqualValues(t, 1, order.DeliveryCount())
			return billOrder(order)
		}
		require.NoError(t, runWorker(e.timeout(outage+time.Minute), e.nc, "biller-0", bill))
		e.requireCommitted("bills", "tea")
	})
}

// shareLag returns the lag of the group's only partition, as the brokers report it.
func (e *env) shareLag(group string) int64 {
	req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	req.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{
		GroupID: group, Topics: []kmsg.DescribeShareGroupOffsetsRequestGroupTopic{{Topic: "orders", Partitions: []int32{0}}},
	}}
	resp, err := req.RequestWith(e.t.Context(), e.nc.KgoClient())
	require.NoError(e.t, err)
	return resp.Groups[0].Topics[0].Partitions[0].Lag
}

func TestClaimLogChangesSafelyOnlyAtALagOfZero(t *testing.T) {
	changes := map[string]func(*env) (claimLog string){
		"another topic": func(e *env) string {
			require.NoError(e.t, shareconsumer.CreateClaimLog(e.t.Context(), e.nc, "new-claims", nil))
			return "new-claims"
		},
		"a recreated topic": func(e *env) string {
			_, err := kadm.NewClient(e.nc.KgoClient()).DeleteTopic(e.t.Context(), "ktxn-claims")
			require.NoError(e.t, err)
			require.NoError(e.t, shareconsumer.CreateClaimLog(e.t.Context(), e.nc, "ktxn-claims", nil))
			return "ktxn-claims"
		},
		"a new generation": func(e *env) string {
			_, err := shareconsumer.BumpGeneration(e.t.Context(), e.nc, "ktxn-claims", "shared-billing")
			require.NoError(e.t, err)
			return "ktxn-claims"
		},
	}
	copyOrder := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
		return nil
	})
	for name, change := range changes {
		for lag, billed := range map[string][]string{"no lag": {"tea"}, "lag": {"tea", "tea"}} {
			t.Run(name+", "+lag, func(t *testing.T) {
				withCluster(t, func(t *testing.T, e *env) {
					e.write("tea")
					e.killAt(e.cut(kmsg.EndTxn, txntest.CutAfter), shareWorker) // commits, and does not acknowledge
					require.Positive(t, e.shareLag("shared-billing"))
					if lag == "no lag" {
						require.NoError(t, shareWorker(e.timeout(time.Minute), e.nc))
						require.Zero(t, e.shareLag("shared-billing"))
					}
					source := txnloop.ShareGroup("shared-billing", []string{"orders"}, shareconsumer.ClaimLog(change(e)))
					loop, err := txnloop.New(e.nc, source, copyOrder)
					require.NoError(t, err)
					require.NoError(t, loop.Run(e.timeout(time.Minute)))
					e.requireCommitted("bills", billed...)
				})
			})
		}
	}
}

// writeBatchOf writes a batch of the given size, which does not compress.
func (e *env) writeBatchOf(topic string, size int) {
	value := make([]byte, size)
	_, _ = rand.Read(value) // never fails
	require.NoError(e.t, e.nc.KgoClient().ProduceSync(e.t.Context(), &kgo.Record{Topic: topic, Value: value}).FirstErr())
}

// limitedClient returns a client whose client ID has a fetch quota of 50 KB per second.
func (e *env) limitedClient(id string) *netclient.Client {
	e.cluster.SetFetchQuota(id, 50_000)
	nc, err := e.cluster.NewClient(kgo.ClientID(id))
	require.NoError(e.t, err)
	e.t.Cleanup(nc.Close)
	return nc
}

// countShared returns how many records a share consumer handles within d.
func (e *env) countShared(nc *netclient.Client, d time.Duration) (handled int) {
	e.startAtEarliest("notifications")
	require.NoError(e.t, consumeShared(e.timeout(d), nc, func(context.Context, *shareconsumer.Record) error {
		handled++
		return nil
	}))
	return handled
}

func TestBatchMustFitInTenSecondsOfTheFetchQuota(t *testing.T) {
	for size, want := range map[int]int{450_000: 1, 600_000: 0} {
		t.Run(strconv.Itoa(size), func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.writeBatchOf("orders", size)
				require.Equal(t, want, e.countShared(e.limitedClient("notifier"), 4*time.Minute))
			})
		})
	}
}

func TestShareGroupNeedsItsOwnFetchQuota(t *testing.T) {
	const orders = 40 // 40 seconds of the quota
	for greedyID, getsMost := range map[string]bool{"reader": true, "notifier": false} {
		t.Run(greedyID, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				for range orders {
					e.writeBatchOf("orders", 50_000)
				}
				for range 50 {
					e.writeBatchOf("payments", 80_000)
				}
				e.cluster.SetFetchQuota(greedyID, 50_000)
				greedy, err := kgo.NewClient(append(e.cluster.Opts(), kgo.ClientID(greedyID), kgo.ConsumeTopics("payments"), kgo.FetchMaxBytes(100_000))...)
				require.NoError(t, err)
				defer greedy.Close()
				var reading sync.WaitGroup
				defer reading.Wait()
				ctx := e.timeout(55 * time.Second)
				reading.Go(func() {
					for ctx.Err() == nil {
						greedy.PollFetches(ctx)
					}
				})
				// The greedy consumer gets a head start, so that the two never fetch at the same instant.
				time.Sleep(3500 * time.Millisecond) // the bubble's clock
				handled := e.countShared(e.limitedClient("notifier"), 50*time.Second)
				require.Equal(t, getsMost, handled > orders/2, "%d orders were handled", handled)
			}, txntest.NumBrokers(1)) // each broker enforces the quota separately
		})
	}
}
