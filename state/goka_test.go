package state_test

import (
	"context"
	"hash/fnv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// docs/migrating.md shows forwardAppClicks and fnv32a.

func forwardAppClicks(nc *netclient.Client) (*txnloop.Loop, error) {
	likeGoka := kgo.RecordPartitioner(kgo.StickyKeyPartitioner(kgo.SaramaCompatHasher(fnv32a)))
	forward := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: "clicks", Key: r.Key, Value: r.Value}, nil)
		return nil
	}
	return txnloop.New(nc, txnloop.ConsumerGroup("forward-app-clicks", []string{"app-clicks"}),
		txnloop.Each(forward), txnloop.ProducerOpts(likeGoka))
}

func fnv32a(key []byte) uint32 {
	h := fnv.New32a()
	_, _ = h.Write(key) // never fails
	return h.Sum32()
}

func TestALoopBesideGokasEmittersKeepsOneTotalPerKey(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		s.table()
		want := make(map[string]int)
		for key, partition := range testkit.GokaPartitions {
			s.put(&kgo.Record{Topic: s.changelog, Partition: partition, Key: []byte(key), Value: []byte("10")}) // goka's group table
			s.click(partition, key)                                                                             // an emitter
			s.put(&kgo.Record{Topic: "app-clicks", Key: []byte(key)})
			want[key] = 12
		}
		forwarder, err := forwardAppClicks(e.Client)
		require.NoError(t, err)
		require.NoError(t, forwarder.Run(e.Within(10*time.Second)))

		require.NoError(t, s.run(state.AcceptOffsets()))
		require.Equal(t, want, s.counts())
		require.NoError(t, s.run(), "the option can be removed")
	}, txntest.SeedTopics(6, "clicks", "app-clicks"))
}

// No emitter is left, so the loop is the input's only writer.
func TestAdoptedGokaValuesAreFoundOnlyWithGokasPartitioner(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		s := newTally(e)
		s.table()
		for key, partition := range testkit.GokaPartitions {
			s.put(&kgo.Record{Topic: s.changelog, Partition: partition, Key: []byte(key), Value: []byte("10")},
				&kgo.Record{Topic: "app-clicks", Key: []byte(key)})
		}
		if isFollowed {
			forwarder, err := forwardAppClicks(e.Client)
			require.NoError(t, err)
			require.NoError(t, forwarder.Run(e.Within(10*time.Second)))
		} else {
			copyByKey(e, "app-clicks", s.input)
		}
		require.NoError(t, s.run(state.AcceptOffsets()))

		moved, values := 0, make(map[string]int)
		for _, r := range s.recordsOf(s.input) {
			if r.Partition != testkit.GokaPartitions[string(r.Key)] {
				moved++
			}
		}
		for _, r := range s.recordsOf(s.changelog) {
			values[string(r.Value)]++
		}
		require.Equal(t, isFollowed, moved == 0)
		require.Equal(t, moved, values["1"], "totals that began again")
		require.Equal(t, len(testkit.GokaPartitions)-moved, values["11"])
	}, txntest.SeedTopics(6, "clicks", "app-clicks"))
}
