package txnsession_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// newPool returns a pool of the IDs p-0, p-1 and so on.
func (k *kit) newPool(n int, opts ...txnsession.Opt) *txnsession.Pool {
	k.Helper()
	p, err := txnsession.NewPool(k.nc, k.id("p"), n, opts...)
	require.NoError(k, err)
	k.Cleanup(func() { _ = p.Close(context.Background()) })
	return p
}

// pool returns an initialized pool.
func (k *kit) pool(n int, opts ...txnsession.Opt) *txnsession.Pool {
	k.Helper()
	p := k.newPool(n, opts...)
	require.NoError(k, p.Initialize(k.Ctx()))
	return p
}

func (k *kit) acquire(p *txnsession.Pool) *txnsession.Session {
	k.Helper()
	s, err := p.Acquire(k.Within(30 * time.Second)) // The transaction timeout must not do the pool's work.
	require.NoError(k, err)
	require.Equal(k, txnsession.StateReady, s.State())
	return s
}

// acquireOpen returns a session of p in a transaction with one record written.
func (k *kit) acquireOpen(p *txnsession.Pool, value string) *txnsession.Session {
	k.Helper()
	s := k.acquire(p)
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, k.writer(s).write(0, value))
	return s
}

// waitingAcquire returns once an Acquire is blocked. It needs a bubble.
func (k *kit) waitingAcquire(p *txnsession.Pool) <-chan error {
	k.Helper()
	ctx, done := k.Ctx(), make(chan error, 1)
	go func() {
		_, err := p.Acquire(ctx)
		done <- err
	}()
	synctest.Wait()
	require.Empty(k, done)
	return done
}

func TestPoolRejectsBadArguments(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		_, err := txnsession.NewPool(k.nc, "", 1)
		require.ErrorIs(t, err, txnsession.ErrEmptyID)
		_, err = txnsession.NewPool(k.nc, "p", 0)
		require.ErrorContains(t, err, "at least 1")
		_, err = txnsession.NewPool(nil, "p", 1)
		require.ErrorContains(t, err, "netclient")
		_, err = txnsession.NewPool(k.nc, "p", 1, txnsession.TransactionTimeout(0))
		require.ErrorContains(t, err, "TransactionTimeout")
		_, err = txnsession.NewPool(k.nc, strings.Repeat("p", 16380), 11, txnsession.OwnConnection())
		require.ErrorContains(t, err, "maximum")
	})
}

func TestPoolFencesAllIDsAndUsesThemInTurn(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		before, _ := k.open("p-2", "of the predecessor")
		p := k.pool(3)
		require.True(t, k.reportsTakeover(before.Commit(k.Ctx())))
		for i := range 5 {
			s := k.acquire(p)
			require.Equal(t, k.id(fmt.Sprint("p-", i%3)), s.TransactionalID())
			k.commitNext(s, fmt.Sprint(i))
			p.Release(s)
		}
		require.Equal(t, []string{"0", "1", "2", "3", "4"}, k.committed())
	})
}

func TestPoolInitializeContinuesWhereItFailed(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.newPool(3)
		k.inject(kmsg.InitProducerID, faultnet.Answer, 1, kerr.TransactionalIDAuthorizationFailed.Code)
		require.ErrorIs(t, p.Initialize(k.Ctx()), kerr.TransactionalIDAuthorizationFailed)
		_, err := p.Acquire(k.Ctx())
		require.ErrorIs(t, err, txnsession.ErrState)
		require.NoError(t, p.Initialize(k.Ctx()))
		s := k.acquireOpen(p, "a")
		require.NoError(t, p.Initialize(k.Ctx()))
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, 4, k.Requests(kmsg.InitProducerID))
	})
}

func TestPoolServesMoreCallersThanIDs(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		p, ctx := k.pool(3), k.Ctx()
		var g errgroup.Group
		var want []string
		for i := range 32 {
			if i%4 < 2 {
				want = append(want, fmt.Sprint(i))
			}
			g.Go(func() error {
				s, err := p.Acquire(ctx)
				if err != nil {
					return err
				}
				defer p.Release(s)
				out, err := producer.For(s, kgo.DefaultProduceTopic(k.Topic))
				if err != nil {
					return err
				}
				if err := s.Begin(ctx); err != nil {
					return err
				}
				out.Produce(ctx, kgo.StringRecord(fmt.Sprint(i)), nil)
				switch i % 4 {
				case 2:
					return out.Flush(ctx)
				case 3:
					return s.Close(ctx)
				}
				return s.Commit(ctx)
			})
		}
		require.NoError(t, g.Wait())
		require.NoError(t, p.Close(ctx))
		require.ElementsMatch(t, want, k.committed())
	})
}

func TestPoolAcquireWaitsInOrder(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquire(p)
		first, second := k.waitingAcquire(p), k.waitingAcquire(p)
		p.Release(s)
		require.NoError(t, <-first)
		began := time.Now()
		require.NoError(t, p.Close(k.Ctx()))
		require.ErrorIs(t, <-second, txnsession.ErrClosed)
		require.Zero(t, time.Since(began))
		require.ErrorIs(t, p.Initialize(k.Ctx()), txnsession.ErrClosed)
	})
}

func TestPoolAcquireWaitsForMarkers(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquireOpen(p, "a")
		resume := k.cluster.StallMarkers()
		require.NoError(t, s.Commit(k.Ctx()))
		p.Release(s)
		_, err := p.Acquire(k.Within(100 * time.Millisecond))
		resume()
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Same(t, s, k.acquire(p))
	})
}

func TestPoolDoDoesNotConfirmOldMarkers(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquireOpen(p, "a")
		require.NoError(t, s.Commit(k.Ctx()))
		p.Release(s)
		time.Sleep(200 * time.Millisecond) // the bubble's clock
		before := k.cluster.Requests(int16(kmsg.DescribeTransactions))
		require.NoError(t, p.Do(k.Ctx(), func(context.Context, *txnsession.Session) error { return nil }))
		require.Equal(t, before, k.cluster.Requests(int16(kmsg.DescribeTransactions)))
	})
}

func TestPoolIgnoresWhatItHasNotLent(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(2)
		s, foreign := k.acquire(p), k.begun("other")
		k.acquire(p)
		for _, s := range []*txnsession.Session{nil, foreign, s, s} {
			p.Release(s)
		}
		require.Same(t, s, k.acquire(p))
		_, err := p.Acquire(k.Within(time.Second))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "2 of 2 sessions are acquired")
		require.Equal(t, txnsession.StateInTransaction, foreign.State())
	})
}

func TestPoolLendsWithoutAllocating(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p, ctx := k.pool(1), k.Ctx()
		opts := []kgo.ProducerOpt{kgo.DefaultProduceTopic(topic)}
		require.Zero(t, testing.AllocsPerRun(10_000, func() {
			s, _ := p.Acquire(ctx)
			_, err := producer.For(s, opts...)
			require.NoError(t, err)
			p.Release(s)
		}))
	})
}

func TestPoolCloseAbortsAcquiredAndReleased(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		p := k.pool(2)
		acquired, released := k.acquireOpen(p, "a"), k.acquireOpen(p, "b")
		cut := k.inject(kmsg.EndTxn, faultnet.CutBefore, 6, 0)
		p.Release(released)
		require.NoError(t, cut.WaitHits(k.Ctx(), 1))
		require.NoError(t, p.Close(k.Ctx()))
		require.Contains(t, k.describe("p-0").State, "Abort")
		require.Contains(t, k.describe("p-1").State, "Abort")
		require.ErrorIs(t, acquired.Commit(k.Ctx()), txnsession.ErrClosed)
		p.Release(acquired)
		require.NoError(t, p.Close(k.Ctx()))
	})
}

func TestPoolCloseWithDeadBrokers(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(2)
		k.acquireOpen(p, "a")
		s := k.acquireOpen(p, "b")
		k.Net.DownAll()
		began := time.Now()
		p.Release(s)
		require.ErrorIs(t, p.Close(k.Within(time.Second)), context.DeadlineExceeded)
		require.Less(t, time.Since(began), 1500*time.Millisecond)
	})
}

func TestPoolEndsWithItsNetclient(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquireOpen(p, "a")
		waiting, began := k.waitingAcquire(p), time.Now()
		k.nc.Close()
		p.Release(s)
		require.ErrorIs(t, <-waiting, kgo.ErrClientClosed)
		require.Less(t, time.Since(began), 5*time.Second)
	})
}

// docs/transactions.md advises waiting for the request handlers before closing a pool.
func TestPoolIsClosedAfterItsRequests(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		pool, err := startPool(t.Context(), e.Client, "a")
		require.NoError(t, err)
		written, returned := make(chan struct{}), make(chan struct{})
		var requestErr error
		go func() {
			defer close(returned)
			requestErr = pool.Do(t.Context(), func(ctx context.Context, s *txnsession.Session) error {
				p, err := producer.For(s)
				if err == nil {
					err = p.ProduceSync(ctx, bubble.Order("tea")).FirstErr()
				}
				close(written)
				time.Sleep(time.Second) // the bubble's clock
				return err
			})
		}()
		<-bubble.IfFollowed(isFollowed, returned, written)
		require.NoError(t, pool.Close(t.Context()))
		<-returned
		require.Equal(t, isFollowed, requestErr == nil, "%v", requestErr)
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", ""))
	})
}
