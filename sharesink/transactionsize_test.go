package sharesink_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

// withDefaults removes the settings that make other tests quick.
func withDefaults(cfg sharesink.Config) sharesink.Config {
	cfg.CommitInterval, cfg.MaxBackoff, cfg.Consumer = 0, 0, nil
	return cfg
}

// produceBacklog writes n records in batches of 100, because a broker may lock a whole batch beyond a fetch's limit.
func (k *kit) produceBacklog(n int) {
	k.Helper()
	for ; n > 0; n -= 100 * k.partitions {
		k.produce(min(n, 100*k.partitions))
	}
}

// quickPut takes 5 ms for any number of records, so that fetches and other members make progress during a Put.
func quickPut(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error {
	time.Sleep(5 * time.Millisecond) // the bubble's clock
	return nil
}

// sizes returns how many records each commit has accepted.
func (h *hooks) sizes() (sizes []int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.commits {
		sizes = append(sizes, c.Accepted)
	}
	return sizes
}

// workersWith returns how many workers have committed at least that many records.
func (h *hooks) workersWith(records int) (workers int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	accepted := make(map[string]int)
	for _, c := range h.commits {
		accepted[c.Worker] += c.Accepted
	}
	for _, n := range accepted {
		if n >= records {
			workers++
		}
	}
	return workers
}

// transactionSizes runs a quick sink until it has committed all records.
func (k *kit) transactionSizes(cfg sharesink.Config) []int {
	k.Helper()
	h := new(hooks)
	w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: quickPut}))
	k.eventually(func() bool { a, _, _ := h.sum(); return a == k.sent }, "all are committed")
	require.NoError(k, w.stop())
	require.Empty(k, h.all())
	return h.sizes()
}

func TestDefaultTransactionsGrowOnABacklog(t *testing.T) {
	runOn(t, embedded, 12, func(k *kit) {
		k.produceBacklog(24_000)
		sizes := k.transactionSizes(withDefaults(k.withClaimLog()))
		require.Equal(k, 10_000, slices.Max(sizes), "%v", sizes)
	}, txntest.NumBrokers(3))
}

// flushingTask is a Flusher with nothing to flush.
type flushingTask struct{ *task }

func (flushingTask) Flush(context.Context) error { return nil }

func TestDefaultTransactionsOfAFlusherDoNotGrow(t *testing.T) {
	runOn(t, embedded, 12, func(k *kit) {
		k.produceBacklog(12_000)
		h := new(hooks)
		k.run(k.client(netclient.WithHooks(h)), withDefaults(k.withClaimLog()), only(flushingTask{&task{put: quickPut}}))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == k.sent }, "all are committed")
		require.Equal(k, 1000, slices.Max(h.sizes()))
	}, txntest.NumBrokers(3))
}

func TestTransactionRecordsIsReachedAndNeverExceeded(t *testing.T) {
	t.Parallel()
	for _, limit := range []int{700, 2300} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			runOn(t, embedded, 12, func(k *kit) {
				k.produceBacklog(3 * limit)
				cfg := withDefaults(k.withClaimLog())
				cfg.TransactionRecords = limit
				require.Equal(k, []int{limit, limit, limit}, k.transactionSizes(cfg))
			}, txntest.NumBrokers(3))
		})
	}
}

// longInterval is a CommitInterval that ends before half of a lock does.
const longInterval = 10 * time.Second

// runIdleSinks runs n exactly-once sinks with longInterval, and lets them join the group.
func (k *kit) runIdleSinks(n int, put putFunc) *hooks {
	k.Helper()
	h, cfg := new(hooks), withDefaults(k.withClaimLog())
	cfg.CommitInterval = longInterval
	for i := range n {
		cfg.Name, cfg.TransactionalIDPrefix = fmt.Sprint("sink ", i), fmt.Sprintf("%s-%d", k.name, i)
		k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: put}))
	}
	bubble.Pass(15 * time.Second)
	return h
}

// Each sink has too few of the window's 2,000 records for a commit, and can get no more until one of them commits.
func TestSinksThatShareAFullWindowDoNotWaitForTheirCommitInterval(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		const records = 20_000
		var taken atomic.Int64
		h := k.runIdleSinks(4, func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			taken.Add(int64(len(rs)))
			return quickPut(ctx, tc, rs)
		})
		began := time.Now()
		k.produceBacklog(records)
		k.eventually(func() bool { return taken.Load() >= records }, "all are put")
		require.Less(k, time.Since(began), longInterval, "the sizes of the commits: %v", h.sizes())
		k.eventually(func() bool { a, _, _ := h.sum(); return a == records }, "all are committed")
		workers := make(map[string]bool)
		for _, c := range h.commits {
			workers[c.Worker] = true
		}
		require.Len(k, workers, 4, "all sinks have competed")
	})
}

func TestSinksWithRoomInTheWindowCommitOncePerInterval(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		sinks, burst int
		pause        time.Duration
	}{
		"one sink, a trickle":      {1, 1, 200 * time.Millisecond},
		"one sink, bursts":         {1, 300, 4 * time.Second},
		"four sinks, a trickle":    {4, 1, 200 * time.Millisecond},
		"four sinks, small bursts": {4, 100, 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				h := k.runIdleSinks(tt.sinks, quickPut)
				feed := func() {
					for range 3 * longInterval / tt.pause {
						k.produce(tt.burst)
						bubble.Pass(tt.pause)
					}
					k.eventually(func() bool { a, _, _ := h.sum(); return a == k.sent }, "all are committed")
				}
				// A member's first fetches are small, so that even a small burst looks like a backlog.
				for h.workersWith(min(200, 2*tt.burst)) < tt.sinks {
					feed()
				}
				whileGrowing := len(h.sizes())
				feed()
				workers := make(map[string]bool)
				for _, c := range h.commits[whileGrowing:] {
					workers[c.Worker] = true
					require.GreaterOrEqual(k, c.Age, longInterval, "%+v", c)
				}
				require.Len(k, workers, tt.sinks)
			})
		})
	}
}

// produceLarge writes n records of a size. They compress so well that the size of a response does not limit a fetch.
func (k *kit) produceLarge(n, size int) {
	k.Helper()
	value := make([]byte, size)
	var rs []*kgo.Record
	for range n {
		rs = append(rs, &kgo.Record{Value: value, Partition: int32(k.sent % k.partitions)})
		k.sent++
	}
	require.NoError(k, k.raw.ProduceSync(k.ctx(), rs...).FirstErr())
}

// mostLocked runs a quick sink until it has accepted all records. It returns the largest number of records that brokers
// had locked for the sink, and that the sink had not reported as accepted.
func (k *kit) mostLocked(cfg sharesink.Config) int {
	k.Helper()
	var mu sync.Mutex
	locked, most := 0, 0
	nw, h := k.network(), new(hooks)
	nw.Inject(faultnet.Fault{
		Key: int16(kmsg.ShareFetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, r kmsg.Response) {
			mu.Lock()
			defer mu.Unlock()
			for _, topic := range r.(*kmsg.ShareFetchResponse).Topics {
				for _, p := range topic.Partitions {
					for _, acquired := range p.AcquiredRecords {
						locked += int(acquired.LastOffset - acquired.FirstOffset + 1)
					}
				}
			}
			accepted, _, _ := h.sum()
			most = max(most, locked-accepted)
		},
	})
	w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, only(&task{put: quickPut}))
	k.eventually(func() bool { a, _, _ := h.sum(); return a == k.sent }, "all are accepted")
	require.NoError(k, w.stop())
	mu.Lock()
	defer mu.Unlock()
	require.Equal(k, k.sent, locked, "each record was locked once")
	return most
}

func TestSinkLocksLargeRecordsByFetchMaxBytes(t *testing.T) {
	runOn(t, embedded, 12, func(k *kit) {
		const size, maxBytes = 50_000, 2 << 20
		k.produceLarge(600, size)
		cfg := withDefaults(k.atLeastOnce())
		cfg.Consumer = map[string]string{"fetch.max.bytes": fmt.Sprint(maxBytes)}
		require.LessOrEqual(k, k.mostLocked(cfg)*size, 3*maxBytes)
	}, txntest.NumBrokers(3))
}

// 168 of these records make 16 MiB, and the last Put adds at most 500.
func TestDefaultTransactionsOfLargeRecordsEndAt16MiB(t *testing.T) {
	runOn(t, embedded, 12, func(k *kit) {
		k.produceLarge(1500, 100_000)
		sizes := k.transactionSizes(withDefaults(k.withClaimLog()))
		require.LessOrEqual(k, slices.Max(sizes), 168+500, "%v", sizes)
	}, txntest.NumBrokers(3))
}
