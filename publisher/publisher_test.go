package publisher_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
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

// docs/transactions.md advises waiting for the request handlers before Close.
func TestPublisherIsClosedAfterItsRequestHandlers(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		pub := openPublisher(e, publisher.Sessions(2))
		returned := make(chan struct{})
		var requestErr error
		go func() {
			defer close(returned)
			time.Sleep(time.Second) // the bubble's clock
			requestErr = pub.Publish(t.Context(), bubble.Order("tea"))
		}()
		if isFollowed {
			<-returned
		}
		require.NoError(t, pub.Close(t.Context()))
		<-returned
		require.Equal(t, isFollowed, requestErr == nil, "%v", requestErr)
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", ""))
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

// startReplica initializes a publisher with a client of its own, as another process would.
func startReplica(e *bubble.Env, prefix string) (*publisher.Publisher, error) {
	nc, err := e.Cluster.NewClient(kgo.WithLogger(new(testkit.Log)))
	require.NoError(e.T, err)
	e.T.Cleanup(nc.Close)
	pub, err := publisher.New(nc, prefix)
	require.NoError(e.T, err)
	e.T.Cleanup(func() { _ = pub.Close(context.Background()) }) // fails if the test has fenced it
	return pub, pub.Initialize(e.Within(time.Minute))
}

// docs/runbooks.md advises a prefix for each replica, and restarting a fenced one only once no other process has its
// prefix.
func TestReplicasNeedTheirOwnPrefixAndAFencedOneNeedsARestart(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		replica := func(prefix string) *publisher.Publisher {
			pub, err := startReplica(e, prefix)
			require.NoError(t, err)
			return pub
		}
		publish := func(pub *publisher.Publisher, value string) error {
			return pub.Publish(e.Within(time.Minute), bubble.Order(value))
		}
		first, other := replica("checkout-a"), replica("checkout-b")
		require.NoError(t, publish(first, "first"))
		require.NoError(t, publish(other, "other"))

		twin := replica("checkout-a")
		require.True(t, txnsession.IsFenced(publish(first, "fenced")))
		require.NoError(t, publish(twin, "twin"))
		require.NoError(t, twin.Close(t.Context()))
		require.True(t, txnsession.IsFenced(publish(first, "fenced")), "although the other process is gone")

		restarted := openPublisher(e)
		require.NoError(t, publish(restarted, "restarted"))
		openPublisher(e)
		require.True(t, txnsession.IsFenced(publish(restarted, "fenced")), "a new publisher also fences one that shares its client")
		e.RequireOrders("first other twin restarted")
	})
}

// docs/migrating.md advises a prefix that no old process uses.
func TestAPublisherFencesAnOldProcessUnlessItsPrefixIsNew(t *testing.T) {
	for prefix, want := range map[string][]string{"checkout": {"new"}, "checkout-v2": {"old", "new"}} {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			old := e.BeginWithKgo("checkout-0")
			pub, err := publisher.New(e.Client, prefix)
			require.NoError(t, err)
			defer pub.Close(t.Context())
			require.NoError(t, pub.Initialize(t.Context()))
			require.NoError(t, pub.Publish(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("new")}))
			err = old.EndTransaction(t.Context(), kgo.TryCommit)
			require.Equal(t, prefix == "checkout", err != nil, "%v", err)
			e.RequireCommitted("orders", want...)
		})
	}
}

// docs/runbooks.md advises against a restart while a marker cannot be written. A partition below its minimum ISR
// accepts no marker.
func TestRestartedPublisherWaitsForAMarkerThatTheRunningOneCanIgnore(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		running, err := startReplica(e, "pod-0-")
		require.NoError(t, err)
		resume := e.Cluster.StallMarkers()
		require.NoError(t, running.Publish(e.Within(time.Minute), &kgo.Record{Topic: "orders"}))
		require.NoError(t, running.Publish(e.Within(time.Minute), &kgo.Record{Topic: "bills"}))
		_, err = startReplica(e, "pod-0-")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		resume()
		_, err = startReplica(e, "pod-0-")
		require.NoError(t, err)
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
