package metrics_test

import (
	"context"
	"crypto/rand"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

// responseBytes counts the bytes of the responses to one kind of request.
type responseBytes struct {
	atomic.Int64

	key kmsg.Key
}

func (r *responseBytes) OnBrokerRead(_ kgo.BrokerMetadata, key int16, n int, _, _ time.Duration, _ error) {
	if key == r.key.Int16() {
		r.Add(int64(n))
	}
}

// pausedLoop starts a loop whose client has buffered a response, and so fetches nothing more.
func (k *kit) pausedLoop(nc *netclient.Client) {
	k.Helper()
	l, _ := k.loop(nc, consumerGroup, new(handler))
	l.Pause()
	bubble.Pass(time.Second)
	require.NoError(k, k.beginInput("in", "aborted", time.Now()).Abort(k.Context()))
	bubble.Pass(time.Minute)
}

func TestAgeLookupsStayWithinTheirBudget(t *testing.T) {
	inBubble(t, func(k *kit) {
		fetched := &responseBytes{key: kmsg.Fetch}
		k.pausedLoop(k.client(netclient.WithHooks(k.collector, fetched)))
		value := make([]byte, 600<<10)
		_, _ = rand.Read(value)
		for range 8 {
			require.NoError(k, k.beginInput("in", string(value), time.Now()).Abort(k.Context()))
		}
		k.input(0, "good")
		since := time.Now()
		bubble.Pass(30 * time.Second)
		require.Less(k, fetched.Load(), int64(3<<20))
		bubble.Pass(5 * time.Minute)
		k.requireAging(since, time.Second)
	})
}

func TestAgeLookupsBackOffAfterADenial(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.pausedLoop(k.nc)
		denial := k.inject(kmsg.Fetch, txntest.Refuse, -1, kerr.TopicAuthorizationFailed.Code)
		k.input(0, "good")
		since := time.Now()
		bubble.Pass(time.Minute)
		require.InDelta(k, 6, denial.Hits(), 2)
		denial.Remove()
		bubble.Pass(15 * time.Second)
		k.requireAging(since, time.Second)
	})
}

type slowTask struct{ task }

func (*slowTask) Put(context.Context, []*shareconsumer.Record) error {
	<-time.After(700 * time.Millisecond)
	return nil
}

func TestBusySinkDoesNotQueryItsLag(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.setUpShareGroup()
		lags := &responseBytes{key: kmsg.DescribeShareGroupOffsets}
		w, err := sharesink.New(k.client(netclient.WithHooks(k.collector, lags)),
			sharesink.Config{Name: "w", Group: "g", Topics: []string{"in"}, KafkaMayDropRecords: true}, // so that no finder queries it
			func() sharesink.Task { return new(slowTask) })
		require.NoError(k, err)
		k.start(w.Run)
		for range 60 {
			k.input(0, "good")
			bubble.Pass(500 * time.Millisecond)
		}
		k.requireCatchesUp()
		k.requireValues(values{"records g": 60})
		require.Zero(k, lags.Load())
	})
}
