package writer_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
)

// The leader changes while batches are in flight: they are sent to the new one, in order.
func TestLeaderChanges(t *testing.T) {
	each(t, map[string]bool{"known by metadata": false, "known by a hint in the response": true}, func(t *testing.T, hinted bool) {
		r := newRig(t, smallBatches)
		r.brokers.delay = time.Millisecond
		var leader atomic.Int32
		leader.Store(1)
		r.brokers.leader = leader.Load
		r.brokers.set(func(node int32, n int, _ *kmsg.ProduceRequest) *reply {
			if n == 4 {
				leader.Store(2)
			}
			if !hinted || node == leader.Load() {
				return nil
			}
			return &reply{append: true, edit: func(resp *kmsg.ProduceResponse) {
				hint := &resp.Topics[0].Partitions[0].CurrentLeader
				hint.LeaderID, hint.LeaderEpoch = 2, 9
			}}
		})
		if !hinted {
			r.cluster.onRefresh = func() { r.cluster.set("t", 1, 2, 2, 2) }
		}
		r.begin()
		want := numbered("v", 1000)
		begun := time.Now()
		p := r.produce(0, want...)
		r.commit()
		require.Less(t, time.Since(begun), time.Second)
		require.Equal(t, want, r.brokers.values("t", 0))
		require.Equal(t, want, p.values())
		if hinted {
			require.NotEmpty(t, r.cluster.hints)
			require.Zero(t, r.cluster.refreshed("t"), "a hint is enough")
		}
	})
}

// While the old leader does not respond to a request, nothing of the partition is sent to
// the new one, which would reject it as out of order.
func TestNewLeaderWaitsForResponsesFromTheOldOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, smallBatches)
		r.brokers.delay = time.Millisecond
		hold := make(chan struct{})
		r.brokers.set(func(node int32, n int, _ *kmsg.ProduceRequest) *reply {
			switch {
			case n == 8:
				r.cluster.set("t", 1, 2, 2, 2)
				return &reply{code: kerr.NotLeaderForPartition.Code}
			case n > 8 && node == 1:
				return &reply{code: kerr.NotLeaderForPartition.Code, wait: hold}
			}
			return nil
		})
		r.begin()
		want := numbered("v", 1000)
		r.produce(0, want...)
		bubble.Pass(10 * time.Second)
		for _, s := range r.brokers.sent() {
			require.EqualValues(t, 1, s.node)
		}
		close(hold)
		r.commit()
		require.Equal(t, want, r.brokers.values("t", 0))
	})
}

// A partition without a leader waits until metadata has one. Others do not wait for it.
func TestPartitionWithoutALeaderWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.cluster.set("t", 1, -1, 2, 1)
		r.cluster.onRefresh = func() {
			if r.cluster.refreshed("t") == 3 {
				r.cluster.set("t", 1, 1, 2, 1)
			}
		}
		r.begin()
		p := r.produce(0, "a").produce(1, "b")
		synctest.Wait()
		require.Equal(t, []string{"b"}, p.values())
		r.commit()
		p.require(2, nil)
	})
}

// Metadata forgets a topic that was not used for long. It is requested again, and does
// not count as missing.
func TestTopicNotUsedForLong(t *testing.T) {
	each(t, map[string]int{"brokers respond": 0, "no broker responds at first": 5}, func(t *testing.T, silent int) {
		r := newRig(t, unknownRetries(0))
		r.begin()
		p := r.produce(0, "a")
		r.commit()
		r.cluster.evict("t")
		r.cluster.onRefresh = func() {
			if r.cluster.refreshed("t") > silent {
				r.cluster.set("t", 1, 1, 2, 1)
			}
		}
		r.begin()
		p.produce(0, "b")
		r.commit()
		p.require(2, nil)
		require.Equal(t, silent+1, r.cluster.refreshed("t"))
	})
}

// A broker whose disk has failed keeps saying so when another one leads the partition.
// Only metadata has the new leader.
func TestLeaderChangesAfterAFailedDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.set(func(node int32, _ int, _ *kmsg.ProduceRequest) *reply {
			if node == 1 {
				return &reply{code: kerr.KafkaStorageError.Code}
			}
			return nil
		})
		r.cluster.onRefresh = func() { r.cluster.set("t", 1, 2, 2, 2) }
		r.begin()
		p := r.produce(0, "v")
		r.commit()
		p.require(1, nil)
	})
}

// A new leader may not know its partition yet. The retries are spread over the same time
// as those for a topic that does not exist.
func TestLeaderThatDoesNotKnowItsPartitionYet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		knows := time.Now().Add(700 * time.Millisecond)
		r.brokers.set(func(int32, int, *kmsg.ProduceRequest) *reply {
			if time.Now().Before(knows) {
				return &reply{code: kerr.UnknownTopicOrPartition.Code}
			}
			return nil
		})
		r.begin()
		p := r.produce(0, "v")
		r.commit()
		p.require(1, nil)
	})
}

// A loop asks while the writer's own goroutines place and send its records.
func TestTransactionSpansLeadersOnceItHasRecordsForTwo(t *testing.T) {
	type records struct {
		second  int32 // the partition of the second record
		version int16
		spans   bool
	}
	each(t, map[string]records{
		"two leaders":            {second: 1, version: 2, spans: true},
		"one leader":             {second: 2, version: 2},
		"two leaders before TV2": {second: 1},
	}, func(t *testing.T, tc records) {
		r := newRig(t)
		r.session.version = tc.version
		require.False(t, r.w.SpansLeaders(), "there is no transaction")
		r.begin()
		var asking sync.WaitGroup
		asking.Go(func() { r.w.SpansLeaders() })
		r.produce(0, "a").produce(tc.second, "b")
		asking.Wait()
		synctest.Wait()
		require.Equal(t, tc.spans, r.w.SpansLeaders())
		r.commit()
	})
}
