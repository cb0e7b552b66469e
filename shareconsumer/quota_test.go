package shareconsumer_test

import (
	"context"
	"crypto/rand"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// writeBatchOf writes a batch of the given size, which does not compress.
func writeBatchOf(e *bubble.Env, topic string, size int) {
	value := make([]byte, size)
	_, _ = rand.Read(value) // never fails
	require.NoError(e.T, e.Client.KgoClient().ProduceSync(e.T.Context(), &kgo.Record{Topic: topic, Value: value}).FirstErr())
}

// limitedClient returns a client whose client ID has a fetch quota of 50 KB per second.
func limitedClient(e *bubble.Env, id string) *netclient.Client {
	e.Cluster.SetFetchQuota(id, 50_000)
	nc, err := e.Cluster.NewClient(kgo.ClientID(id))
	require.NoError(e.T, err)
	e.T.Cleanup(nc.Close)
	return nc
}

// countShared returns how many records a share consumer handles within d.
func countShared(e *bubble.Env, nc *netclient.Client, d time.Duration) (handled int) {
	e.StartAtEarliest("notifications")
	require.NoError(e.T, consumeShared(e.Within(d), nc, func(context.Context, *shareconsumer.Record) error {
		handled++
		return nil
	}))
	return handled
}

// docs/reference/share-groups.md states this limit.
func TestBatchMustFitInTenSecondsOfTheFetchQuota(t *testing.T) {
	t.Parallel()
	for size, want := range map[int]int{450_000: 1, 600_000: 0} {
		t.Run(strconv.Itoa(size), func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				writeBatchOf(e, "orders", size)
				require.Equal(t, want, countShared(e, limitedClient(e, "notifier"), 4*time.Minute))
			})
		})
	}
}

// docs/reference/share-groups.md advises a separate quota.
func TestShareGroupNeedsItsOwnFetchQuota(t *testing.T) {
	t.Parallel()
	const orders = 40 // 40 seconds of the quota
	for greedyID, getsMost := range map[string]bool{"reader": true, "notifier": false} {
		t.Run(greedyID, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				for range orders {
					writeBatchOf(e, "orders", 50_000)
				}
				for range 50 {
					writeBatchOf(e, "payments", 80_000)
				}
				e.Cluster.SetFetchQuota(greedyID, 50_000)
				greedy, err := kgo.NewClient(append(e.Cluster.Opts(), kgo.ClientID(greedyID), kgo.ConsumeTopics("payments"), kgo.FetchMaxBytes(100_000))...)
				require.NoError(t, err)
				defer greedy.Close()
				var reading sync.WaitGroup
				defer reading.Wait()
				ctx := e.Within(55 * time.Second)
				reading.Go(func() {
					for ctx.Err() == nil {
						greedy.PollFetches(ctx)
					}
				})
				// The greedy consumer gets a head start, so that the two never fetch at the same instant.
				time.Sleep(3500 * time.Millisecond) // the bubble's clock
				handled := countShared(e, limitedClient(e, "notifier"), 50*time.Second)
				require.Equal(t, getsMost, handled > orders/2, "%d orders were handled", handled)
			}, txntest.NumBrokers(1)) // each broker enforces the quota separately
		})
	}
}

func TestThrottlePausesOnlyThatClientsMembersOfTheGroup(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		isSameClient bool
		group        string
		isPaused     bool
	}{
		"same client and group": {true, "notifications", true},
		"another group":         {true, "audit", false},
		"another client":        {false, "notifications", false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				writeBatchOf(e, "orders", 600_000) // every fetch of it is throttled, and uses none of the quota
				writeBatchOf(e, "payments", 100)
				nc := limitedClient(e, "notifier")
				e.StartAtEarliest("notifications")
				first, err := shareconsumer.New(nc, "notifications", shareconsumer.Topics("orders"))
				require.NoError(t, err)
				defer first.Close(t.Context())
				_, err = first.Poll(e.Within(2*time.Second), 1)
				require.ErrorContains(t, err, "has exceeded the client's quota")

				if !tt.isSameClient {
					nc = limitedClient(e, "auditor")
				}
				e.StartAtEarliest("audit")
				second, err := shareconsumer.New(nc, tt.group, shareconsumer.Topics("payments"))
				require.NoError(t, err)
				defer second.Close(t.Context())
				_, err = second.Poll(e.Within(7*time.Second), 1)
				if tt.isPaused {
					require.ErrorIs(t, err, context.DeadlineExceeded)
					require.ErrorContains(t, err, "has exceeded the client's quota")
					_, err = second.Poll(e.Within(4*time.Second), 1) // the rest of the pause, and the first member's turn
				}
				require.NoError(t, err)
			}, txntest.NumBrokers(1)) // each broker enforces the quota separately
		})
	}
}
