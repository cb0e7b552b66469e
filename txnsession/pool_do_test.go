package txnsession_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	testoutage "github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// producing returns a function for Pool.Do that writes one record to partition 0.
func (k *kit) producing(value string) func(context.Context, *txnsession.Session) error {
	return func(ctx context.Context, s *txnsession.Session) error {
		out, err := producer.For(s, kgo.DefaultProduceTopic(k.Topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		if err != nil {
			return err
		}
		return out.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr()
	}
}

// delayResponse holds back the response to the next request of an API key.
func (k *kit) delayResponse(key kmsg.Key, d time.Duration) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Action: faultnet.Delay, Delay: d, Times: 1})
}

func TestPoolDoCommitsOrAborts(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		var lent *txnsession.Session
		writeThen := func(last func() error) func(context.Context, *txnsession.Session) error {
			return func(ctx context.Context, s *txnsession.Session) error {
				lent = s
				require.NoError(t, k.producing("aborted")(ctx, s))
				return last()
			}
		}
		require.NoError(t, p.Do(k.Ctx(), k.producing("a")))

		outOfStock := errors.New("out of stock")
		require.Same(t, outOfStock, p.Do(k.Ctx(), writeThen(func() error { return outOfStock })))
		require.PanicsWithValue(t, "bug", func() { _ = p.Do(k.Ctx(), writeThen(func() error { panic("bug") })) })

		ctx, cancel := context.WithCancel(k.Ctx())
		err := p.Do(ctx, writeThen(func() error { cancel(); return nil }))
		require.ErrorIs(t, err, context.Canceled)
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)

		require.NoError(t, p.Do(k.Ctx(), k.producing("b")))
		require.Equal(t, txnsession.StateReady, lent.State())
		require.Equal(t, []string{"a", "b"}, k.committed())
	})
}

func TestPoolDoAbortsBeforeItReturns(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		slow := k.delayResponse(kmsg.EndTxn, time.Second)
		var lent *txnsession.Session
		err := k.pool(1).Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			lent = s
			require.NoError(t, k.producing("a")(ctx, s))
			_ = k.producing(string(make([]byte, 2<<20)))(ctx, s)
			return nil
		})
		require.ErrorIs(t, err, kerr.MessageTooLarge)
		require.Equal(t, 1, slow.Hits())
		require.Equal(t, txnsession.StateReady, lent.State())
	})
}

func TestPoolDoFinishesACommitAfterItsDeadline(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		slow := k.delayResponse(kmsg.EndTxn, 5*time.Second)
		ctx := k.Within(time.Second)
		require.NoError(t, p.Do(ctx, k.producing("a")))
		require.Error(t, ctx.Err())
		require.Equal(t, 1, slow.Hits())
		require.Equal(t, []string{"a"}, k.committed())
	})
}

func TestPoolDoLeavesAnUnresolvedCommitToThePool(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		cut := k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0)
		err := p.Do(k.Within(time.Second), k.producing("a"))
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		cut.Remove()
		require.NoError(t, p.Do(k.Ctx(), k.producing("b")))
		require.Equal(t, []string{"a", "b"}, k.committed())
	})
}

func TestPoolDoReportsAnUnsentCommitAsNotCommitted(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		cut := k.inject(kmsg.Produce, faultnet.CutBefore, forever, 0)
		err := p.Do(k.Within(time.Second), func(_ context.Context, s *txnsession.Session) error {
			out, err := producer.For(s, kgo.DefaultProduceTopic(k.Topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
			require.NoError(t, err)
			out.Produce(context.Background(), kgo.StringRecord("a"), nil)
			return nil
		})
		require.True(t, txnsession.IsNotCommitted(err) && !txnsession.IsOutcomeUnknown(err), "%v", err)
		require.Positive(t, cut.Hits())
		cut.Remove()
		require.NoError(t, p.Do(k.Ctx(), k.producing("b")))
		require.Equal(t, []string{"b"}, k.committed())
	})
}

func TestPoolDoRejectsMisuse(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.newPool(1)
		require.ErrorIs(t, p.Do(k.Ctx(), k.producing("a")), txnsession.ErrState)
		require.ErrorContains(t, p.Do(k.Ctx(), nil), "nil")
	})
}

// startPool and placeOrder are snippets of docs/transactions.md.
func startPool(ctx context.Context, nc *netclient.Client, instance string) (*txnsession.Pool, error) {
	pool, err := txnsession.NewPool(nc, "shop-"+instance, 8) // shop-a-0 to shop-a-7
	if err != nil {
		return nil, err
	}
	if err := pool.Initialize(ctx); err != nil {
		return nil, errors.Join(err, pool.Close(ctx))
	}
	return pool, nil
}

func placeOrder(ctx context.Context, pool *txnsession.Pool, order, payment *kgo.Record) error {
	return pool.Do(ctx, func(ctx context.Context, session *txnsession.Session) error {
		p, err := producer.For(session)
		if err != nil {
			return err
		}
		p.Produce(ctx, order, nil)
		p.Produce(ctx, payment, nil)
		return nil
	}) // after IsOutcomeUnknown, do not place the order again
}

func TestPoolServesMoreRequestsThanItHasSessions(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		ctx := e.Within(time.Minute)
		pool, err := startPool(ctx, e.Client, "a")
		require.NoError(t, err)
		defer pool.Close(ctx)
		orders := strings.Fields("a b c d e f g h i j k l")
		var requests sync.WaitGroup
		for _, o := range orders {
			requests.Go(func() {
				assert.NoError(t, placeOrder(ctx, pool, &kgo.Record{Topic: "orders", Value: []byte(o)}, &kgo.Record{Topic: "payments", Value: []byte(o)}))
			})
		}
		requests.Wait()
		e.RequireCommitted("orders", orders...)
		e.RequireCommitted("payments", orders...)
	})
}

// docs/transactions.md and docs/errors.md advise against repeating a request after IsOutcomeUnknown.
func TestRequestIsNotRepeatedAfterAnUnknownOutcome(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		pool, err := startPool(t.Context(), e.Client, "a")
		require.NoError(t, err)
		defer pool.Close(t.Context())
		place := func() error {
			return placeOrder(e.Within(time.Second), pool, bubble.Order("tea"), &kgo.Record{Topic: "payments"})
		}
		lost := e.Cut(kmsg.EndTxn, txntest.CutAfter)
		require.True(t, txnsession.IsOutcomeUnknown(place()))
		lost.Remove()
		if !isFollowed {
			require.NoError(t, place())
		}
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", "tea tea")) //nolint:dupword // the duplicate is the harm
	})
}

// docs/transactions.md and docs/errors.md advise retrying a request after any error except IsOutcomeUnknown.
func TestPlaceOrderReportsWhatABrokerOutageDidToIt(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		ctx := e.Within(2 * testoutage.PastTimeouts)
		pool, err := startPool(ctx, e.Client, "a")
		require.NoError(t, err)
		defer pool.Close(ctx)
		place := func() error {
			return placeOrder(ctx, pool, &kgo.Record{Topic: "orders", Value: []byte("tea")}, &kgo.Record{Topic: "payments", Value: []byte("250")})
		}
		testoutage.Brokers(t, e.Cluster, kmsg.EndTxn, testoutage.PastTimeouts)
		err = place()
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)
		require.NoError(t, place())
		e.RequireCommitted("orders", "tea")
		e.RequireCommitted("payments", "250")
	})
}
