package producer_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestForReturnsOneProducer(t *testing.T) {
	_, err := producer.For(nil)
	require.ErrorContains(t, err, "the session is nil")
	s := offline(t)
	_, err = producer.For(s, kgo.DisableIdempotentWrite())
	require.ErrorAs(t, err, new(*producer.OptionError))

	var got [8]*producer.Producer
	var wg sync.WaitGroup
	for i := range got {
		wg.Go(func() { got[i], _ = producer.For(s, kgo.DefaultProduceTopic("t")) })
	}
	wg.Wait()
	another, err := producer.New(s)
	require.NoError(t, err)
	require.NoError(t, another.Close(t.Context()))
	later, err := producer.For(s)
	require.NoError(t, err, "a call without options looks the producer up")
	for _, p := range got {
		require.Same(t, later, p)
	}
}

func TestForReplacesClosedProducer(t *testing.T) {
	k := newKit(t, testkit.Embedded)
	s := k.session()
	for range 2 {
		p, err := producer.For(s)
		require.NoError(t, err)
		k.write(p, k.rec(0, "a"))
		require.NoError(t, p.Close(k.Ctx()))
	}
}

func TestForProducerIsClosedWithItsSession(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		s := k.Session(k.nc, "id")
		p, err := producer.For(s)
		require.NoError(t, err)
		// The record is rejected, so no abort waits for its promise: only the producer's Close does.
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		running, proceed := make(chan struct{}), make(chan struct{})
		p.Produce(t.Context(), &kgo.Record{Topic: "t"}, func(*kgo.Record, error) {
			close(running)
			<-proceed
		})
		<-running
		err = s.Close(ctx)
		close(proceed)
		require.ErrorIs(t, err, context.DeadlineExceeded)

		require.ErrorIs(t, p.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr(), txnsession.ErrClosed)
		_, err = producer.For(s)
		require.ErrorIs(t, err, txnsession.ErrClosed)
	})
}

// The error advises setting each record's Topic.
func TestRecordsOwnTopicWinsOverTheDefaultOfFor(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		e.Begin(session, "tea").Produce(t.Context(), &kgo.Record{Topic: "bills", Value: []byte("250")}, nil)
		require.NoError(t, session.Commit(t.Context()))
		e.RequireOrders("tea")
		e.RequireCommitted("bills", "250")
	})
}

func TestForRejectsAnotherRoute(t *testing.T) {
	type wrapped struct {
		kgo.ProducerOpt

		_ int
	}
	s := offline(t)
	orders := kgo.DefaultProduceTopic("orders")
	_, err := producer.For(s, orders)
	require.NoError(t, err)
	for _, opts := range [][]kgo.ProducerOpt{
		{kgo.ProducerLinger(time.Second)},
		{kgo.DefaultProduceTopic("audit")},
		{wrapped{ProducerOpt: kgo.DefaultProduceTopic("audit")}},
		{orders, kgo.DefaultProduceTopicAlways()},
		{orders, kgo.RecordPartitioner(kgo.ManualPartitioner())},
	} {
		_, err = producer.For(s, opts...)
		require.ErrorAs(t, err, new(*producer.OptionError))
	}
	_, err = producer.For(s, kgo.DefaultProduceTopic("orders"), kgo.ProducerLinger(time.Second))
	require.NoError(t, err)
}

// The second request relies on its keys, so it must not get the first one's partitioner.
func TestForWithoutOptionsIsALookupOnlyWithinOneRequest(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		pool, err := txnsession.NewPool(e.Client, "shop", 1)
		require.NoError(t, err)
		defer pool.Close(t.Context())
		require.NoError(t, pool.Initialize(t.Context()))
		lookUp := func(_ context.Context, s *txnsession.Session) error {
			_, err := producer.For(s)
			return err
		}
		require.NoError(t, pool.Do(t.Context(), func(ctx context.Context, s *txnsession.Session) error {
			_, err := producer.For(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
			require.NoError(t, err)
			return lookUp(ctx, s)
		}))
		require.ErrorContains(t, pool.Do(t.Context(), lookUp), "RecordPartitioner")

		s, err := pool.Acquire(t.Context())
		require.NoError(t, err)
		defer pool.Release(s)
		require.ErrorContains(t, lookUp(t.Context(), s), "RecordPartitioner")
		_, err = producer.For(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(t, err)
		require.NoError(t, lookUp(t.Context(), s))
	})
}

// partitionsOfRequests makes a request with each partitioner on a pool of one session, and returns the partitions of
// their records. Every other request produces without waiting.
func partitionsOfRequests(t *testing.T, key []byte, partitioners ...kgo.Partitioner) (partitions []int32) {
	t.Helper()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		pool, err := txnsession.NewPool(e.Client, "shop", 1)
		require.NoError(t, err)
		defer pool.Close(t.Context())
		require.NoError(t, pool.Initialize(t.Context()))
		for i, partitioner := range partitioners {
			r := &kgo.Record{Topic: "wide", Key: key}
			require.NoError(t, pool.Do(t.Context(), func(ctx context.Context, s *txnsession.Session) error {
				p, err := producer.For(s, kgo.RecordPartitioner(partitioner))
				require.NoError(t, err)
				lookedUp, err := producer.For(s)
				require.NoError(t, err)
				require.Same(t, p, lookedUp)
				if i%2 == 0 {
					return p.ProduceSync(ctx, r).FirstErr()
				}
				p.Produce(ctx, r, nil)
				return nil
			}))
			partitions = append(partitions, r.Partition)
		}
	}, txntest.SeedTopics(4, "wide"))
	return partitions
}

func TestEachCallOfForPlacesKeysWithItsOwnHasher(t *testing.T) {
	to := func(partition int) kgo.Partitioner {
		return kgo.StickyKeyPartitioner(func([]byte, int) int { return partition })
	}
	require.Equal(t, []int32{3, 1, 2, 3}, partitionsOfRequests(t, []byte("alice"), to(3), to(1), to(2), to(3)))
}

func TestLaterCallOfForOnAPlainSessionUsesItsOwnHasher(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := e.Initialized("shop")
		require.NoError(t, s.Begin(t.Context()))
		for partition := range 3 {
			p, err := producer.For(s, kgo.RecordPartitioner(kgo.StickyKeyPartitioner(func([]byte, int) int { return partition })))
			require.NoError(t, err)
			r, err := p.ProduceSync(t.Context(), &kgo.Record{Topic: "wide", Key: []byte("alice")}).First()
			require.NoError(t, err)
			require.EqualValues(t, partition, r.Partition)
		}
		require.NoError(t, s.Commit(t.Context()))
	}, txntest.SeedTopics(4, "wide"))
}

func TestRoundRobinContinuesAcrossCallsOfFor(t *testing.T) {
	next := kgo.RoundRobinPartitioner
	require.Equal(t, []int32{0, 1, 2, 3}, partitionsOfRequests(t, nil, next(), next(), next(), next()))
}

func TestForDoesNotReadTheSameOptionsAgain(t *testing.T) {
	s := offline(t)
	opts := []kgo.ProducerOpt{kgo.DefaultProduceTopic("orders")}
	require.Zero(t, testing.AllocsPerRun(100, func() { _, _ = producer.For(s, opts...) }))
}

func TestForDoesNotReadOptionsThatRouteNothing(t *testing.T) {
	s := offline(t)
	allocs := testing.AllocsPerRun(100, func() { _, _ = producer.For(s, kgo.RecordDeliveryTimeout(time.Minute)) })
	require.Less(t, allocs, 20.0, "reading an option takes a kgo client, and hundreds of allocations")
}
