package publisher_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// docs/testing-your-code.md shows this test.
func TestPublishIsInDoubtIfNoCommitIsConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "orders"))
		nc, err := cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		pub, err := publisher.New(nc, "checkout-test")
		require.NoError(t, err)
		defer pub.Close(t.Context())
		require.NoError(t, pub.Initialize(t.Context()))

		// Each commit is applied, but no response arrives.
		lost := cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Times: -1, Action: txntest.CutAfter})
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		require.True(t, txnsession.IsOutcomeUnknown(pub.Publish(ctx, &kgo.Record{Topic: "orders"})))
		require.Positive(t, lost.Hits())
	})
}

// docs/testing-your-code.md lists these faults.
func TestInjectedFaultsGiveEachResultOfPublish(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		pub := openPublisher(e)
		publish := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			return pub.Publish(ctx, &kgo.Record{Topic: "orders"})
		}
		e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.InvalidRecord.Code})
		require.ErrorIs(t, publish(), publisher.ErrRejected)

		restore, err := e.Cluster.TakeOffline("orders", 0)
		require.NoError(t, err)
		err = publish()
		require.True(t, txnsession.IsNotCommitted(err) && !errors.Is(err, publisher.ErrRejected), "%v", err)
		restore()
		time.Sleep(time.Minute) // the bubble's clock

		openPublisher(e)
		time.Sleep(20 * time.Second) // the bubble's clock
		require.True(t, txnsession.IsFenced(pub.Err()))
	})
}

// docs/errors.md advises against repeating Publish after an unknown outcome.
func TestRepeatedPublishDuplicatesOnlyAfterAnUnknownOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		lostResponse kmsg.Key
		predicate    func(error) bool
		want         []string
	}{
		"not committed": {kmsg.Produce, txnsession.IsNotCommitted, []string{"tea"}},
		"unknown":       {kmsg.EndTxn, txnsession.IsOutcomeUnknown, []string{"tea", "tea"}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				pub, err := publisher.New(e.Client, "orders", publisher.Sessions(2))
				require.NoError(t, err)
				defer pub.Close(t.Context())
				require.NoError(t, pub.Initialize(t.Context()))
				publish := func(ctx context.Context) error {
					return pub.Publish(ctx, &kgo.Record{Topic: "orders", Value: []byte("tea")})
				}
				lost := e.Cluster.Inject(txntest.Fault{Key: int16(c.lostResponse), Node: txntest.AnyNode, Action: txntest.CutAfter, Times: -1})
				err = publish(e.Within(time.Second))
				require.True(t, c.predicate(err), "%v", err)
				lost.Remove()

				require.NoError(t, publish(t.Context()))
				time.Sleep(time.Minute) // the bubble's clock
				e.RequireCommitted("orders", c.want...)
			})
		})
	}
}

// docs/reference/publisher.md shows wasPlaced.
func wasPlaced(ctx context.Context, orders *state.View[[]byte], id []byte) (bool, error) {
	select {
	case <-time.After(10 * time.Second): // the transaction may still be writing
	case <-ctx.Done():
		return false, ctx.Err()
	}
	if err := orders.Sync(ctx); err != nil { // waits until the open transactions have ended
		return false, err
	}
	_, isFound, err := orders.Get(ctx, id)
	return isFound, err
}

// docs/reference/publisher.md advises publishing again only if wasPlaced returns false. The commit cannot reach its
// coordinator for a while. Whether it succeeds afterward depends on the transaction's timeout.
func TestWasPlacedWaitsForTheOutcome(t *testing.T) {
	const outage = 40 * time.Second
	for name, timeout := range map[string]time.Duration{"committed late": 2 * outage, "timed out": outage / 4} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				orders, err := state.NewView(e.Client, "orders", state.Bytes())
				require.NoError(t, err)
				running, stop := context.WithCancel(t.Context())
				stopped := make(chan error)
				go func() { stopped <- orders.Run(running) }()
				defer func() {
					stop()
					require.NoError(t, <-stopped)
				}()
				pub := openPublisher(e, publisher.SessionOpts(txnsession.TransactionTimeout(timeout)))
				place := func(ctx context.Context) error {
					return pub.Publish(ctx, &kgo.Record{Topic: "orders", Key: []byte("1"), Value: []byte("tea")})
				}
				recovery := time.AfterFunc(outage, e.Cut(kmsg.EndTxn, txntest.CutBefore).Remove)
				defer recovery.Stop()
				err = place(e.Within(time.Second))
				require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)

				isPlaced, err := wasPlaced(t.Context(), orders, []byte("1"))
				require.NoError(t, err)
				require.Equal(t, timeout > outage, isPlaced)
				time.Sleep(3 * outage) // the bubble's clock
				if !isPlaced {
					e.RequireOrders("")
					require.NoError(t, place(t.Context()))
				}
				e.RequireOrders("tea")
			})
		})
	}
}

// docs/transactions.md advises a key that stays the same in a retry. The client gets no response from the killed
// process, and sends its request to the restarted one.
func TestRetryAfterAKilledPublisherPassesOnceByItsKey(t *testing.T) {
	for name, c := range map[string]struct {
		action txntest.Action
		copies []string
	}{
		"before the commit": {txntest.CutBefore, []string{"tea"}},
		"after the commit":  {txntest.CutAfter, []string{"tea", "tea"}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				serve := func(ctx context.Context, nc *netclient.Client) error {
					pub, err := publisher.New(nc, "checkout-a")
					require.NoError(t, err)
					defer pub.Close(ctx)
					require.NoError(t, pub.Initialize(ctx))
					id, value := []byte("1"), []byte("tea")
					return pub.Publish(ctx, &kgo.Record{Topic: "orders", Key: id, Value: value}, &kgo.Record{Topic: "payments", Key: id, Value: value})
				}
				e.KillAt(e.Cut(kmsg.EndTxn, c.action), func(ctx context.Context, nc *netclient.Client) error {
					require.Error(t, serve(ctx, nc))
					return nil
				})
				require.NoError(t, serve(t.Context(), e.Client))
				e.RequireCommitted("orders", c.copies...)
				e.RequireCommitted("payments", c.copies...)

				payments, err := e.Cluster.ReadCommitted(t.Context(), "payments")
				require.NoError(t, err)
				unique := slices.CompactFunc(payments, func(a, b *kgo.Record) bool { return bytes.Equal(a.Key, b.Key) })
				require.Len(t, unique, 1, "a consumer recognizes the duplicate by its key")
				require.Equal(t, "1", string(unique[0].Key))
			})
		})
	}
}
