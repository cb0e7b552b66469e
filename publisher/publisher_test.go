package publisher_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestNewRejectsBadArguments(t *testing.T) {
	inBubble(t, func(k *kit) {
		_, err := publisher.New(k.nc, "")
		require.ErrorIs(k, err, txnsession.ErrEmptyID)
		_, err = publisher.New(nil, prefix)
		require.ErrorContains(k, err, "nil")
		_, err = publisher.New(k.nc, prefix, nil)
		require.ErrorContains(k, err, "an option is nil")
		_, err = publisher.New(k.nc, prefix, publisher.ProducerOpts(kgo.TransactionalID("other")))
		require.ErrorAs(k, err, new(*producer.OptionError))
		_, err = publisher.New(k.nc, prefix, publisher.SessionOpts(txnsession.TransactionTimeout(-time.Second)))
		require.ErrorContains(k, err, "TransactionTimeout")
		require.Zero(k, k.Requests(faultnet.Any))
	})
}

func TestPublishIsLegalBetweenInitializeAndClose(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub, err := publisher.New(k.nc, prefix)
		require.NoError(k, err)
		requireNotCommitted(k, pub.Publish(k.Ctx()), txnsession.ErrState)
		require.NoError(k, pub.Initialize(k.Ctx()))
		require.NoError(k, pub.Publish(k.Ctx()))
		require.NoError(k, pub.Close(k.Ctx()))
		require.NoError(k, pub.Close(k.Ctx()))
		requireNotCommitted(k, pub.Publish(k.Ctx()), txnsession.ErrClosed)
		require.ErrorIs(k, pub.Initialize(k.Ctx()), txnsession.ErrClosed)
	})
}

func TestCloseLetsRunningCallsCommitEvenIfItsContextIsDone(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.delay(kmsg.Produce, 50*time.Millisecond)
		calls, values := k.startMany(pub, 0, 20)
		require.NoError(k, pub.Close(k.Within(0)))
		k.requireSuccess(calls...)
		k.requireCommitted(values...)
	})
}

func TestCloseFailsTheCallsThatStillWaitAfterTenSeconds(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher(kgo.UnknownTopicRetries(-1))
		restore := k.takeSickPartitionOffline()
		partlyWritten := start(k.Ctx(), pub, record(0, "beside"), record(sick, "a"))
		lookingUp := start(k.Ctx(), pub, &kgo.Record{Topic: "missing"})
		calls, _ := k.startMany(pub, sick, 20)
		require.NoError(k, pub.Close(k.Ctx()))
		for _, call := range append(calls, partlyWritten, lookingUp) {
			r := <-call
			requireNotCommitted(k, r.err, txnsession.ErrClosed)
			require.Equal(k, 10*time.Second, r.took.Truncate(time.Second))
		}
		require.Empty(k, k.log.Lines("call Commit"))
		restore()
		k.requireCommitted()
	})
}

func TestTakeoverFencesNewAndWaitingCalls(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher()
		k.takeSickPartitionOffline()
		calls, _ := k.startMany(pub, sick, 20)
		time.Sleep(15 * time.Second) // the bubble's clock
		k.nc = k.Client()
		successor := k.publisher()
		for _, call := range append(calls, start(k.Ctx(), pub, record(0, "late"))) {
			r := <-call
			require.True(k, txnsession.IsFenced(r.err), "%v", r.err)
			require.True(k, txnsession.IsFatal(r.err))
			require.True(k, txnsession.IsNotCommitted(r.err))
			require.Less(k, r.took, 20*time.Second)
		}
		for range 32 {
			require.NoError(k, successor.Publish(k.Ctx(), record(0, "no ID was taken back")))
		}
	})
}

func TestIdlePublisherSendsNoMoreRequestsThanItsPool(t *testing.T) {
	idleRequests := func(k *kit) int {
		time.Sleep(time.Minute + time.Second) // the bubble's clock
		k.Net.Reset()
		time.Sleep(time.Hour)                                                   // the bubble's clock
		ofNetclient := k.Requests(kmsg.Metadata) + k.Requests(kmsg.ApiVersions) // their number varies between runs
		return k.Requests(faultnet.Any) - ofNetclient
	}
	var ofPublisher, ofPool int
	inBubble(t, func(k *kit) {
		k.publisher()
		ofPublisher = idleRequests(k)
	}, txntest.NumBrokers(1))
	inBubble(t, func(k *kit) {
		pool, err := txnsession.NewPool(k.nc, prefix, 32)
		require.NoError(k, err)
		defer pool.Close(context.Background())
		require.NoError(k, pool.Initialize(k.Ctx()))
		require.NoError(k, pool.Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			p, err := producer.For(s)
			require.NoError(k, err)
			return p.ProduceSync(ctx, record(0, "a")).FirstErr()
		}))
		ofPool = idleRequests(k)
	}, txntest.NumBrokers(1))
	t.Logf("requests in an idle hour: %d from a publisher, %d from a pool", ofPublisher, ofPool)
	require.Positive(t, ofPool)
	require.Equal(t, ofPool, ofPublisher)
}
