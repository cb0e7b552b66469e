package doctest_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestNewPublisherAfterAFenceFencesTheSuccessor(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		old := e.publisher()
		successor := e.publisher()
		require.True(t, txnsession.IsFenced(old.Publish(t.Context(), orderRecord("old"))))
		if !isFollowed {
			e.publisher()
		}
		require.Equal(t, !isFollowed, txnsession.IsFenced(successor.Publish(t.Context(), orderRecord("tea"))))
		e.requireOrders(ifFollowed(isFollowed, "tea", ""))
	})
}

func TestNewPoolAfterAFenceFencesTheSuccessor(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		start := func() (place func() error) {
			pool, err := startPool(t.Context(), e.nc, "a")
			require.NoError(t, err)
			t.Cleanup(func() { _ = pool.Close(context.Background()) }) // fails if the test has fenced it
			return func() error { return placeOrder(t.Context(), pool, orderRecord("tea"), &kgo.Record{Topic: "payments"}) }
		}
		old := start()
		successor := start()
		require.True(t, txnsession.IsFenced(old()))
		if !isFollowed {
			start()
		}
		require.Equal(t, !isFollowed, txnsession.IsFenced(successor()))
	})
}

// The client gets no response from the killed process, and sends its request to the restarted one.
func TestRetryAfterAKilledPublisherPassesOnceByItsKey(t *testing.T) {
	for name, c := range map[string]struct {
		action txntest.Action
		copies []string
	}{
		"before the commit": {txntest.CutBefore, []string{"tea"}},
		"after the commit":  {txntest.CutAfter, []string{"tea", "tea"}},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				serve := func(ctx context.Context, nc *netclient.Client) error {
					pub, err := publisher.New(nc, "checkout-a")
					require.NoError(t, err)
					defer pub.Close(ctx)
					require.NoError(t, pub.Initialize(ctx))
					id, value := []byte("1"), []byte("tea")
					return pub.Publish(ctx, &kgo.Record{Topic: "orders", Key: id, Value: value}, &kgo.Record{Topic: "payments", Key: id, Value: value})
				}
				e.killAt(e.cut(kmsg.EndTxn, c.action), func(ctx context.Context, nc *netclient.Client) error {
					require.Error(t, serve(ctx, nc))
					return nil
				})
				require.NoError(t, serve(t.Context(), e.nc))
				e.requireCommitted("orders", c.copies...)
				e.requireCommitted("payments", c.copies...)

				require.NoError(t, dropDuplicates(e.timeout(10*time.Second), e.nc))
				e.requireCommitted("unique-payments", "tea")
			}, txntest.SeedTopics(1, "unique-payments", "bad-payments"))
		})
	}
}

// repeatedSuccesses counts the calls that the publisher has written more than once, and that have succeeded.
type repeatedSuccesses struct{ atomic.Int32 }

func (r *repeatedSuccesses) OnPublisherCall(c publisher.Call) {
	if c.Err == nil && c.Attempts > 1 {
		r.Add(1)
	}
}

func TestRejectedRecordsAreKeptFromHealthyCalls(t *testing.T) {
	uncompressed := publisher.ProducerOpts(kgo.ProducerBatchCompression(kgo.NoCompression()))
	for name, c := range map[string]struct {
		limit           int32
		hasOwnPublisher bool
		repeatsHealthy  bool
	}{
		"no precaution":                  {limit: 1 << 20, repeatsHealthy: true},
		"a publisher for the bad source": {limit: 1 << 20, hasOwnPublisher: true},
		"the topic's size limit":         {limit: 2000},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				ctx := e.timeout(time.Minute)
				_, err := kadm.NewClient(e.nc.KgoClient()).CreateTopic(ctx, 1, 1, map[string]*string{"max.message.bytes": new("2000")}, "small")
				require.NoError(t, err)
				var repeated repeatedSuccesses
				nc, err := e.cluster.NewClient(netclient.WithHooks(&repeated))
				require.NoError(t, err)
				t.Cleanup(nc.Close)
				opts := []publisher.Opt{publisher.Sessions(8), uncompressed, publisher.ProducerOpts(kgo.ProducerBatchMaxBytes(c.limit))}
				healthy := (&env{t, e.cluster, nc}).publisher(opts...)
				unchecked := healthy
				if c.hasOwnPublisher {
					unchecked, err = publisher.New(nc, "unchecked", opts...)
					require.NoError(t, err)
					defer unchecked.Close(ctx)
					require.NoError(t, unchecked.Initialize(ctx))
				}

				// The first call's commit is slow, so that the others form one group behind it.
				e.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay, Delay: 300 * time.Millisecond})
				var calls sync.WaitGroup
				publishHealthy := func() { assert.NoError(t, healthy.Publish(ctx, &kgo.Record{Topic: "small"})) }
				calls.Go(publishHealthy)
				time.Sleep(150 * time.Millisecond) // the bubble's clock
				calls.Go(publishHealthy)
				require.ErrorIs(t, unchecked.Publish(ctx, &kgo.Record{Topic: "small", Value: make([]byte, 4000)}), publisher.ErrRejected)
				calls.Wait()
				require.Equal(t, c.repeatsHealthy, repeated.Load() > 0)
			})
		})
	}
}

// Two calls of 300 KB do not fit into one group, so each needs a transaction of its own.
func TestMoreSessionsKeepLargeCallsFromTimingOutInTheQueue(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		pub := e.publisher(ifFollowed(isFollowed, []publisher.Opt{publisher.Sessions(128)}, nil)...)
		e.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Times: -1, Action: txntest.Delay, Delay: 400 * time.Millisecond})
		ctx := e.timeout(time.Second)
		value := make([]byte, 300_000)
		var calls sync.WaitGroup
		var timedOut atomic.Int32
		for range 16 {
			calls.Go(func() {
				if err := pub.Publish(ctx, &kgo.Record{Topic: "orders", Value: value}); err != nil {
					assert.ErrorContains(t, err, "queued behind")
					timedOut.Add(1)
				}
			})
		}
		calls.Wait()
		require.Equal(t, isFollowed, timedOut.Load() == 0, "%d calls have timed out", timedOut.Load())
	})
}

func TestRunningPoolsAndPublishersNeedTheirOwnPrefixes(t *testing.T) {
	for name, start := range map[string]func(e *env, host string) (place func() error){
		"pool": func(e *env, host string) func() error {
			pool, err := startPool(e.t.Context(), e.nc, host)
			require.NoError(e.t, err)
			e.t.Cleanup(func() { _ = pool.Close(context.Background()) }) // fails if the test has fenced it
			return func() error {
				return placeOrder(e.t.Context(), pool, orderRecord(host), &kgo.Record{Topic: "payments"})
			}
		},
		"publisher": func(e *env, host string) func() error {
			pub, err := publisher.New(e.nc, "checkout-"+host)
			require.NoError(e.t, err)
			e.t.Cleanup(func() { _ = pub.Close(context.Background()) }) // fails if the test has fenced it
			require.NoError(e.t, pub.Initialize(e.t.Context()))
			return func() error { return pub.Publish(e.t.Context(), orderRecord(host)) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
				first, second := start(e, "a"), start(e, ifFollowed(isFollowed, "b", "a"))
				require.Equal(t, !isFollowed, txnsession.IsFenced(first()))
				require.NoError(t, second())
				e.requireOrders(ifFollowed(isFollowed, "a b", "a"))
			})
		})
	}
}
