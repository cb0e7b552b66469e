package writer_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

// lastPartition returns a source that sends each record to its topic's last partition.
func (r *rig) lastPartition() *writer.Source {
	last := func(string) func(*kgo.Record, int) int { return func(_ *kgo.Record, n int) int { return n - 1 } }
	return r.w.Source(writer.SourceOptions{Partitioner: kgo.BasicConsistentPartitioner(last)})
}

func TestFirstRecordAfterAPauseUsesTheCurrentPartitionCount(t *testing.T) {
	grow := func(r *rig) { r.cluster.set("t", 1, 1, 2, 1, 2) }
	growSoon := func(r *rig) { time.AfterFunc(time.Millisecond, func() { grow(r) }) }
	changes := map[string]func(*rig){
		"refreshed": grow,
		"evicted":   func(r *rig) { r.cluster.evict("t"); growSoon(r) },
		"cached with an error": func(r *rig) {
			r.cluster.put(&transport.Topic{Name: "t", Err: kerr.LeaderNotAvailable})
			growSoon(r)
		},
	}
	for name, pause := range map[string]func(*rig){
		"between transactions": func(r *rig) { r.commit(); r.begin() },
		"within a transaction": func(*rig) { bubble.Pass(time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			each(t, changes, func(t *testing.T, change func(*rig)) {
				r := newRig(t)
				src := r.lastPartition()
				r.begin()
				src.Produce(bg, rec(0, "before"), nil, true)
				pause(r)
				change(r)
				src.Produce(bg, rec(0, "after"), nil, true)
				r.commit()
				require.Equal(t, []string{"before"}, r.brokers.values("t", 2))
				require.Equal(t, []string{"after"}, r.brokers.values("t", 3))
			})
		})
	}
}

func TestRecordsOfABatchShareOneReadOfTheCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, lingering)
		r.begin()
		r.produce(0, "first")
		synctest.Wait()
		reads := r.cluster.cacheReads.Load()
		r.produce(0, numbered("v", 10)...)
		require.Equal(t, reads, r.cluster.cacheReads.Load())
		r.commit()
		require.Zero(t, r.cluster.refreshed("t"))
	})
}
