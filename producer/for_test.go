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
	later, err := producer.For(s, kgo.DisableIdempotentWrite())
	require.NoError(t, err, "later options are not read")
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

// docs/transactions.md advises setting each record's Topic to write to several topics.
func TestLaterCallsOfForIgnoreTheirDefaultTopic(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		session := e.Initialized("orders-0")
		e.Begin(session, "tea")
		p, err := producer.For(session, kgo.DefaultProduceTopic("payments"))
		require.NoError(t, err)
		p.Produce(t.Context(), &kgo.Record{Topic: bubble.IfFollowed(isFollowed, "payments", ""), Value: []byte("250")}, nil)
		require.NoError(t, session.Commit(t.Context()))
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", "tea 250"))
	})
}

func forTopic(t *testing.T, s *txnsession.Session, topic string) {
	t.Helper()
	_, err := producer.For(s, kgo.DefaultProduceTopic(topic))
	require.NoError(t, err)
}

func TestForWarnsOnceOfAnotherTopic(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		log := k.logging()
		for _, id := range []string{"a", "b"} {
			s := k.Session(k.nc, id)
			forTopic(t, s, "orders")
			forTopic(t, s, "audit")
			require.Len(t, log.Lines(""), 1)
			require.Len(t, log.Lines("topic=orders ignored_topic=audit"), 1)
			bubble.Pass(10 * time.Second)
		}
	})
}

func TestForReadsLaterOptionsOnceInTenSecondsPerNetclient(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		log := k.logging()
		s, other := k.Session(k.nc, "a"), k.Session(k.nc, "b")
		for range 100 {
			forTopic(t, s, "orders")
		}
		bubble.Pass(10 * time.Second)
		_, err := producer.For(s, kgo.ProducerLinger(0))
		require.NoError(t, err)
		require.Empty(t, log.Lines(""), "no call has named another topic")

		bubble.Pass(9 * time.Second)
		forTopic(t, other, "orders")
		forTopic(t, other, "audit")
		require.Empty(t, log.Lines(""), "the options were not read")
		bubble.Pass(time.Second)
		forTopic(t, other, "audit")
		require.Len(t, log.Lines("topic=orders ignored_topic=audit"), 1)
	})
}

func TestForRarelyReadsTheUsualOptions(t *testing.T) {
	s := offline(t)
	allocs := testing.AllocsPerRun(2000, func() { _, _ = producer.For(s, kgo.DefaultProduceTopic("orders")) })
	require.LessOrEqual(t, allocs, 2.0, "only the option itself; reading it takes a kgo client")
}
