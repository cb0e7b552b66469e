package metrics_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txntest"
)

func (k *kit) publisher() *publisher.Publisher {
	k.Helper()
	pub, err := publisher.New(k.nc, "p", publisher.Sessions(8), publisher.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner())))
	require.NoError(k, err)
	k.Cleanup(func() { _ = pub.Close(context.Background()) })
	require.NoError(k, pub.Initialize(k.Context()))
	return pub
}

func (k *kit) publishWithin(d time.Duration, pub *publisher.Publisher, r *kgo.Record) error {
	ctx, cancel := context.WithTimeout(k.Context(), d)
	defer cancel()
	return pub.Publish(ctx, r)
}

func TestPublishersCallsAreCountedByResult(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.requireValues(values{"publisher.calls p committed": 0, "publisher.calls p unknown": 0, "publisher.waiters p queue": 0})
		require.NoError(k, k.publishWithin(time.Second, pub, &kgo.Record{Topic: "out"}))
		require.Error(k, k.publishWithin(time.Second, pub, nil))
		require.Error(k, k.publishWithin(time.Second, pub, &kgo.Record{Topic: "missing"}))
		k.inject(kmsg.EndTxn, txntest.CutAfter, -1, 0)
		require.Error(k, k.publishWithin(time.Second, pub, &kgo.Record{Topic: "out"}))
		k.requireValues(values{
			"publisher.calls p committed": 1, "publisher.calls p rejected": 1, "publisher.calls p not_committed": 1, "publisher.calls p unknown": 1,
			"publisher.transactions p": 1, "publisher.repeated_calls p": 0,
		})
		last := k.observed[len(k.observed)-1]
		require.Equal(k, "ktxn.publisher.call.duration", last.Name)
		require.Equal(k, []string{"p", "unknown"}, last.Labels)
		require.InDelta(k, 11, last.Value, 0.001)

		_ = pub.Close(k.Context()) // the last commit is unresolved
		require.Empty(k, k.keysWith("publisher"))
	})
}

// docs/runbooks.md describes this case under KtxnPublishFailing. examples/billing/monitored runs its rule on such series.
func TestCallsThatATopicsSettingRejectsCountAsRejectedAndAborted(t *testing.T) {
	inBubble(t, func(k *kit) {
		_, err := kadm.NewClient(k.other.KgoClient()).CreateTopic(k.Context(), 1, 1, map[string]*string{"cleanup.policy": new("compact")}, "compacted")
		require.NoError(k, err)
		pub := k.publisher()
		for range 3 {
			err := k.publishWithin(time.Second, pub, &kgo.Record{Topic: "compacted"})
			require.ErrorIs(k, err, publisher.ErrRejected)
			require.ErrorContains(k, err, `topic "compacted"`)
		}
		bubble.Pass(time.Second) // the pool aborts in the background
		k.requireValues(values{"publisher.calls p rejected": 3, "publisher.calls p not_committed": 0, "transactions aborted": 3})
	})
}

func TestPublishersStallHasASeriesWhileItLasts(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		restore, err := k.cluster.TakeOffline("in", 1)
		require.NoError(k, err)
		const calls = 10
		results := make(chan error)
		for range calls {
			go func() { results <- k.publishWithin(time.Minute, pub, &kgo.Record{Topic: "in", Partition: 1}) }()
		}
		bubble.Pass(5 * time.Second)
		all := k.gather()
		require.Equal(k, []string{"publisher.stalled p in 1"}, k.keysWith("stalled"))
		require.Positive(k, all["publisher.waiters p partition"])
		require.InDelta(k, calls, all["publisher.waiters p partition"]+all["publisher.waiters p transaction"], 0)
		restore()
		for range calls {
			require.NoError(k, <-results)
		}
		require.Empty(k, k.keysWith("stalled"))
	})
}

func TestPublishersCountersSurviveItsPredecessorsClose(t *testing.T) {
	inBubble(t, func(k *kit) {
		predecessor := k.publisher()
		require.NoError(k, k.publishWithin(time.Second, predecessor, &kgo.Record{Topic: "out"}))
		require.NoError(k, k.publishWithin(time.Second, k.publisher(), &kgo.Record{Topic: "out"}))
		require.NoError(k, predecessor.Close(k.Context()))
		k.requireValues(values{"publisher.calls p committed": 2, "publisher.transactions p": 2})
	})
}
