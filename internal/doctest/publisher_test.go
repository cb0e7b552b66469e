package doctest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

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

func (e *env) publisher(opts ...publisher.Opt) *publisher.Publisher {
	pub, err := publisher.New(e.nc, "checkout-a", opts...)
	require.NoError(e.t, err)
	e.t.Cleanup(func() { _ = pub.Close(context.Background()) }) // fails if the test has left a commit unresolved
	require.NoError(e.t, pub.Initialize(e.t.Context()))
	return pub
}

// The commit cannot reach its coordinator for a while. Whether it succeeds afterward depends on the transaction's timeout.
func TestWasPlacedWaitsForTheOutcome(t *testing.T) {
	const outage = 40 * time.Second
	for name, timeout := range map[string]time.Duration{"committed late": 2 * outage, "timed out": outage / 4} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				orders, err := state.NewView(e.nc, "orders", state.Bytes())
				require.NoError(t, err)
				running, stop := context.WithCancel(t.Context())
				stopped := make(chan error)
				go func() { stopped <- orders.Run(running) }()
				defer func() {
					stop()
					require.NoError(t, <-stopped)
				}()
				pub := e.publisher(publisher.SessionOpts(txnsession.TransactionTimeout(timeout)))
				held := e.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Times: -1, Action: txntest.CutBefore})
				recovery := time.AfterFunc(outage, held.Remove)
				defer recovery.Stop()
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				err = pub.Publish(ctx, &kgo.Record{Topic: "orders", Key: []byte("1"), Value: []byte("tea")})
				require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)

				isPlaced, err := wasPlaced(t.Context(), orders, []byte("1"))
				require.NoError(t, err)
				require.Equal(t, timeout > outage, isPlaced)
				time.Sleep(3 * outage) // the bubble's clock
				committed, err := e.cluster.ReadCommitted(t.Context(), "orders")
				require.NoError(t, err)
				require.Equal(t, isPlaced, len(committed) == 1)
			})
		})
	}
}

func TestAdvisedFaultsGiveEachResultOfPublish(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		pub := e.publisher()
		publish := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			return pub.Publish(ctx, &kgo.Record{Topic: "orders"})
		}
		e.cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.InvalidRecord.Code})
		require.ErrorIs(t, publish(), publisher.ErrRejected)

		restore, err := e.cluster.TakeOffline("orders", 0)
		require.NoError(t, err)
		err = publish()
		require.True(t, txnsession.IsNotCommitted(err) && !errors.Is(err, publisher.ErrRejected), "%v", err)
		restore()
		time.Sleep(time.Minute) // the bubble's clock

		e.publisher()
		time.Sleep(20 * time.Second) // the bubble's clock
		require.True(t, txnsession.IsFenced(pub.Err()))
	})
}

func TestReusedRecordKeepsItsTimestampUnlessItIsReset(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		pub := e.publisher()
		r := &kgo.Record{Topic: "orders"}
		require.NoError(t, pub.Publish(t.Context(), r))
		first := r.Timestamp
		time.Sleep(time.Second) // the bubble's clock
		require.NoError(t, pub.Publish(t.Context(), r))
		require.Equal(t, first, r.Timestamp)
		r.Timestamp = time.Time{}
		require.NoError(t, pub.Publish(t.Context(), r))
		require.True(t, r.Timestamp.After(first))
	})
}
