package writer_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

var errReset = errors.New("connection reset")

// With enough to send, MaxInflight requests are in flight to a broker, and never more.
func TestRequestsArePipelined(t *testing.T) {
	for inflight := 1; inflight <= 5; inflight++ {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, smallBatches, func(_ *rig, o *writer.Options) { o.MaxInflight = inflight })
			r.brokers.delay = time.Millisecond
			r.begin()
			want := numbered("v", 2000)
			p := r.produce(0, want...)
			r.commit()
			p.require(len(want), nil)
			require.Equal(t, want, r.brokers.values("t", 0))
			require.Equal(t, want, p.values(), "promises run in order")
			require.Equal(t, inflight, r.brokers.most)
		})
	}
}

// A batch that is not full is sent when nothing is in flight to its broker.
func TestPartialBatchesWaitForTheResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		release := r.brokers.holdFirst()
		r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		p.produce(0, numbered("b", 10)...).produce(2, numbered("c", 10)...)
		synctest.Wait()
		require.Len(t, r.brokers.sent(), 1)
		release()
		synctest.Wait()
		require.Len(t, r.brokers.sent(), 2)
		require.Len(t, r.brokers.sent()[1].batches, 2, "both partitions in one request")
		r.commit()
		p.require(21, nil)
	})
}

// A partition with little to send is not held up by others that always have requests in
// flight to the same broker.
func TestBusyPartitionsDoNotStarveAQuietOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, smallBatches, maxBuffered(1000))
		r.brokers.delay = time.Millisecond
		r.begin()
		until, filled := time.Now().Add(2*time.Second), make(chan struct{})
		go func() {
			defer close(filled)
			for value := string(make([]byte, 100)); time.Now().Before(until); {
				r.produce(0, value)
			}
		}()
		bubble.Pass(time.Second)
		begun := time.Now()
		require.NoError(t, r.src.ProduceSync(bg, rec(2, "quiet")).FirstErr())
		require.Less(t, time.Since(begun), 100*time.Millisecond)
		<-filled
		r.commit()
	})
}

// One request fails while four are in flight behind it. Their batches are rejected as out
// of order, unless the first was appended; each is sent once more, in order, and no other.
func TestFailedRequestIsRepeatedInOrder(t *testing.T) {
	type failure struct {
		reply   reply
		leader  int32 // from then on
		repeats int
	}
	each(t, map[string]failure{
		"lost on the way":    {reply{err: errReset}, 1, 5},
		"its response lost":  {reply{append: true, err: errReset}, 1, 1},
		"rejected":           {reply{code: kerr.ConcurrentTransactions.Code}, 1, 5},
		"the leader changes": {reply{code: kerr.NotLeaderForPartition.Code}, 2, 5},
	}, func(t *testing.T, failure failure) {
		r := newRig(t, smallBatches)
		r.brokers.delay = time.Millisecond
		r.brokers.set(func(_ int32, n int, _ *kmsg.ProduceRequest) *reply {
			if n != 8 {
				return nil
			}
			r.cluster.set("t", 1, failure.leader, 2, 1)
			return &failure.reply
		})
		tx := r.begin()
		want := numbered("v", 1000)
		p := r.produce(0, want...)
		r.commit()
		require.Equal(t, want, r.brokers.values("t", 0))
		require.Equal(t, want, p.values())
		require.Empty(t, tx.failures())
		sent, repeats := make(map[int32]bool), 0
		for _, s := range r.brokers.sent() {
			if sent[s.batches[0].seq] {
				repeats++
			}
			sent[s.batches[0].seq] = true
		}
		require.Equal(t, failure.repeats, repeats)
	})
}

// If a newer batch is accepted first, its promises wait for those of the older one.
func TestPromisesWaitForOlderBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, smallBatches)
		r.brokers.delay = time.Millisecond
		r.brokers.set(func(_ int32, n int, _ *kmsg.ProduceRequest) *reply {
			if n == 2 {
				return &reply{append: true, code: kerr.RequestTimedOut.Code}
			}
			return nil
		})
		r.begin()
		want := numbered("v", 500)
		p := r.produce(0, want...)
		r.commit()
		require.Equal(t, want, r.brokers.values("t", 0))
		require.Equal(t, want, p.values())
		for i, rc := range p.records {
			require.EqualValues(t, i, rc.Offset)
		}
	})
}

// Whatever happens to requests, each record of a committed transaction is written once
// and in order.
func TestRandomFaultsKeepOrderAndCount(t *testing.T) {
	codes := []int16{3, 5, 6, 7, 13, 14, 19, 20, 51, 56, 74, 100}
	for seed := range uint64(60) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rng := newRand(seed)
				r := newRig(t, smallBatches, unknownRetries(-1), maxBuffered(200+int64(rng.IntN(3000))))
				r.session.version = int16(seed % 2 * 2)
				r.brokers.delay = time.Millisecond
				r.brokers.set(func(int32, int, *kmsg.ProduceRequest) *reply {
					switch rng.IntN(20) {
					case 0:
						return &reply{err: errReset}
					case 1:
						return &reply{append: true, err: errReset}
					case 2:
						return &reply{err: errReset, unsent: true}
					case 3:
						return &reply{code: codes[rng.IntN(len(codes))]}
					case 4:
						return &reply{append: true, code: []int16{7, 13, 20}[rng.IntN(3)]}
					case 5:
						return &reply{append: true, empty: true}
					case 6:
						r.cluster.set("t", 1, 1+int32(rng.IntN(3)), 1+int32(rng.IntN(3)), 1+int32(rng.IntN(3)))
						return &reply{code: kerr.NotLeaderForPartition.Code}
					}
					return nil
				})
				want := make([][]string, 3)
				for round := range 3 {
					r.begin()
					p := &promised{r: r}
					for i, v := range numbered(fmt.Sprintf("r%d-", round), 900) {
						p.produce(int32(i%3), v)
						want[i%3] = append(want[i%3], v)
					}
					r.commit()
					p.require(900, nil)
				}
				for i := range want {
					require.Equal(t, want[i], r.brokers.values("t", int32(i)))
				}
			})
		})
	}
}
