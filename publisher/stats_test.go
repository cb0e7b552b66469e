package publisher_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
)

func TestStatsCountEachWaitingCallOnce(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.MaxBufferedRecords(4+2), kgo.UnknownTopicRetries(-1))
		ctx, cancel := context.WithCancel(k.Ctx())
		defer cancel()
		k.inOneGroup(pub, func() {
			start(ctx, pub, &kgo.Record{Topic: "missing"})
			for range 2 + 3 {
				start(ctx, pub, record(0, ""))
			}
			want := publisher.Stats{Prefix: prefix, WaitingForMetadata: 1, WaitingInQueue: 2, WaitingForBuffer: 3, InTransaction: 4, Transactions: 1}
			require.Equal(k, want, pub.Stats())
			cancel()
			synctest.Wait()
		})
		require.Equal(k, publisher.Stats{Prefix: prefix, Transactions: 5}, pub.Stats())
	})
}

func TestStatsListAStalledPartitionUntilItRecovers(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		restore := k.takeSickPartitionOffline()
		var calls []<-chan result
		k.inOneGroup(pub, func() { calls, _ = k.startMany(pub, sick, 20) })
		time.Sleep(5 * time.Minute) // the bubble's clock
		st := pub.Stats()
		require.Equal(k, []publisher.StalledPartition{{Topic: "t", Partition: sick}}, st.Stalled)
		require.Greater(k, st.WaitingForPartition, 10)
		require.Equal(k, 20, st.WaitingForPartition+st.InTransaction)
		restore()
		for _, call := range calls {
			<-call // a scout's transaction has timed out by now
		}
		require.Empty(k, pub.Stats().Stalled)
	})
}

// Nothing tells the publisher that such a partition has recovered.
func TestStatsForgetAStalledPartitionThatNoCallNeeds(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		restore := k.takeSickPartitionOffline()
		require.Error(k, pub.Publish(k.Within(time.Second), record(sick, "")))
		restore()
		time.Sleep(59 * time.Second) // the bubble's clock
		require.Len(k, pub.Stats().Stalled, 1)
		time.Sleep(2 * time.Second) // the bubble's clock
		require.Empty(k, pub.Stats().Stalled)
	})
}

// callLog is a hook that keeps all of a publisher's events.
type callLog struct {
	mu     sync.Mutex
	calls  []publisher.Call
	events []string
}

func (l *callLog) OnPublisherCall(c publisher.Call) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls = append(l.calls, c)
}

func (l *callLog) OnPublisherOpen(p *publisher.Publisher)  { l.add("open " + p.Stats().Prefix) }
func (l *callLog) OnPublisherClose(p *publisher.Publisher) { l.add("close " + p.Stats().Prefix) }

func (l *callLog) add(event string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.events = append(l.events, event)
}

func (k *kit) logCalls() *callLog {
	log := new(callLog)
	k.nc = k.Client(kgo.WithLogger(&k.log), netclient.WithHooks(k, log))
	return log
}

func TestHookGetsEachCallWithItsResult(t *testing.T) {
	inBubble(t, func(k *kit) {
		log := k.logCalls()
		pub := k.publisher()
		last := func() publisher.Call { return log.calls[len(log.calls)-1] }

		k.delay(kmsg.EndTxn, 30*time.Millisecond)
		took := k.requireSuccess(start(k.Ctx(), pub, record(0, "a"), record(0, "b")))
		require.Positive(k, took)
		require.Equal(k, publisher.Call{Prefix: prefix, Records: 2, Attempts: 1, Duration: took}, last())

		err := pub.Publish(k.Ctx(), nil)
		require.Equal(k, publisher.Call{Prefix: prefix, Records: 1, Err: err}, last())

		require.NotNil(k, (<-start(k.Ctx(), pub, record(0, "panic"))).panicked)
		require.ErrorContains(k, last().Err, "panicked")
		require.True(k, txnsession.IsNotCommitted(last().Err))

		require.NoError(k, pub.Close(k.Ctx()))
		require.Equal(k, pub.Publish(k.Ctx()), last().Err)
		require.Len(k, log.calls, 1+4)
	})
}

func TestHookCountsTheAttemptsOfARepeatedCall(t *testing.T) {
	inBubble(t, func(k *kit) {
		log := k.logCalls()
		pub := k.publisher()
		bad := rejectedRecord(k.Kit)
		k.cacheMetadata(bad.Topic)
		var good, rejected <-chan result
		k.inOneGroup(pub, func() {
			good = start(k.Ctx(), pub, record(0, "a"), record(0, "b"))
			rejected = start(k.Ctx(), pub, bad, bad)
		})
		k.requireSuccess(good)
		require.ErrorIs(k, (<-rejected).err, publisher.ErrRejected)
		for _, c := range log.calls {
			require.Equal(k, c.Records, c.Attempts, "only the two calls with two records were repeated")
		}
	})
}

func TestOpenAndCloseAreReportedOnce(t *testing.T) {
	inBubble(t, func(k *kit) {
		log := k.logCalls()
		neverOpened, err := publisher.New(k.nc, "unused")
		require.NoError(k, err)
		require.NoError(k, neverOpened.Close(k.Ctx()))
		pub := k.publisher()
		require.NoError(k, pub.Initialize(k.Ctx()))
		require.Equal(k, []string{"open pub"}, log.events)
		require.NoError(k, pub.Close(k.Ctx()))
		require.NoError(k, pub.Close(k.Ctx()))
		require.Equal(k, []string{"open pub", "close pub"}, log.events)
	})
}

func TestErrSaysWhyThePublisherHasStopped(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher()
		k.Net.DownAll()
		require.Error(k, pub.Publish(k.Within(time.Minute), record(0, "")))
		require.NoError(k, pub.Err(), "an outage does not stop it")
		k.Net.UpAll()
		time.Sleep(time.Minute) // the bubble's clock

		ownClient := k.Client()
		k.nc = ownClient
		successor := k.publisher()
		time.Sleep(20 * time.Second) // the bubble's clock
		synctest.Wait()
		before := k.Requests(kmsg.DescribeTransactions)
		err := pub.Err()
		require.True(k, txnsession.IsFenced(err) && txnsession.IsFatal(err), "%v", err)
		require.ErrorContains(k, err, "publisher: stopped: another session has taken over pub-")
		require.Equal(k, before, k.Requests(kmsg.DescribeTransactions))
		require.NoError(k, pub.Close(k.Ctx()))
		require.ErrorIs(k, pub.Err(), txnsession.ErrClosed)

		require.NoError(k, successor.Err())
		ownClient.Close()
		require.ErrorIs(k, successor.Err(), kgo.ErrClientClosed)
		require.True(k, txnsession.IsFatal(successor.Err()))
	})
}
