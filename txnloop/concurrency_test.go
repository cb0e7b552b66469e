package txnloop_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// overlap measures how many calls run concurrently.
type overlap struct {
	mu            sync.Mutex
	running, most int
}

func (o *overlap) wrap(h txnloop.Handler) txnloop.Handler {
	add := func(n int) {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.running += n
		o.most = max(o.most, o.running)
	}
	return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		add(1)
		defer add(-1)
		return h(ctx, tx, recs)
	}
}

// uneven returns mirror as a handler whose calls finish out of order.
func (k *kit) uneven(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
	assert.Len(k, recs, 1)
	return k.taking(time.Duration(1+number(recs[0])*7%23)*time.Millisecond)(ctx, tx, recs)
}

func TestConcurrentCallsAreOrderedByKey(t *testing.T) {
	on(t, []setup{cooperative, kafkaGroup}, 2, func(k *kit) {
		k.keys = 40
		k.produce(600)
		var log callLog
		var calls overlap
		busy := make([]atomic.Bool, k.keys)
		p := k.run(log.wrap(calls.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			key := &busy[number(recs[0])%k.keys]
			assert.False(k, key.Swap(true), "two calls have the same key")
			defer key.Store(false)
			return k.uneven(ctx, tx, recs)
		})), txnloop.Concurrency(16))
		k.finished()
		require.NoError(k, p.stop())
		require.Len(k, log.all(), k.sent)
		last := make(map[int]int)
		for _, n := range log.all() {
			require.GreaterOrEqual(k, n, last[n%k.keys])
			last[n%k.keys] = n
		}
		require.LessOrEqual(k, calls.most, 16)
		require.True(k, calls.most == 16 || k.kafka != nil && calls.most > 1, calls.most)
	})
}

func TestRecordsWithoutAKeyAndShareGroupsAreUnordered(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		if k.share {
			k.keys = 1
		}
		k.produce(64)
		var calls overlap
		p := k.run(calls.wrap(k.taking(time.Second)), txnloop.Concurrency(32))
		k.finished()
		require.NoError(k, p.stop())
		require.Equal(k, 32, calls.most)
	})
}

func TestConcurrencyIsExactlyOnceThroughAbortsAndRebalances(t *testing.T) {
	on(t, everywhere, 4, func(k *kit) {
		k.keys = 20
		var calls atomic.Int32
		start := func() *process {
			p := k.process()
			aborts := p.net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.InvalidTxnState.Code, Skip: 1})
			p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
				if err := k.uneven(ctx, tx, recs); calls.Add(1)%50 != 0 {
					return err
				}
				return errBad
			}, txnloop.Concurrency(16))
			k.eventually("it has work, and has aborted", func() bool {
				k.produce(40)
				return p.Stats().Records > 0 && aborts.Hits() > 0
			})
			return p
		}
		last := start()
		for range 2 {
			next := start()
			require.NoError(k, last.stop())
			last = next
		}
		k.finished()
	})
}

func TestFailingKeyBlocksOnlyItselfAndTheCommit(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.keys = 5
		k.produce(50)
		var log callLog
		var recovered atomic.Bool
		k.run(log.wrap(retriable(k.failing(func(n int) bool { return n == 7 && !recovered.Load() }))), txnloop.Concurrency(4))
		k.pass(time.Minute)
		require.Len(k, log.succeeded(), 41, "all but 7, 12, ..., 47")
		require.Len(k, k.read(k.out), 7)
		require.EqualValues(k, 7, k.committed(0))
		recovered.Store(true)
		k.finished()
		require.Len(k, log.succeeded(), 50)
	})
}

// endings are the ways in which a process loses its partitions. Each returns when they have a new owner.
var endings = map[string]func(p *process, successor txnloop.Handler){
	"shutdown": func(p *process, successor txnloop.Handler) {
		require.NoError(p.k, p.stop())
		p.k.run(successor).awaitPartitions(p.k.partitions)
	},
	"revocation": func(p *process, successor txnloop.Handler) {
		p.k.run(successor).awaitPartitions(1)
	},
}

// In each partition, the slow key has offsets 0, 1, 2, 6 and 7, and the fast one 3, 4 and 5.
func TestGapsAreClosedBeforePartitionsAreGivenUp(t *testing.T) {
	for name, end := range endings {
		t.Run(name, func(t *testing.T) {
			on(t, embeddedGroups, 2, func(k *kit) {
				for _, key := range []string{"slow", "slow", "slow", "fast", "fast", "fast", "slow", "slow"} {
					for partition := range int32(2) {
						require.NoError(k, k.raw.ProduceSync(k.Context(), &kgo.Record{Topic: k.in, Partition: partition, Key: []byte(key), Value: fmt.Append(nil, k.sent)}).FirstErr())
						k.sent++
					}
				}
				var log, successors callLog
				p := k.run(log.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					if string(recs[0].Key) == "slow" {
						k.pass(2 * time.Second)
					}
					return k.mirror(ctx, tx, recs)
				}), txnloop.Concurrency(8))
				k.eventually("the fast key is done", func() bool { return log.count() == 6 })
				end(p, successors.wrap(k.mirror))
				k.finished()
				require.Len(k, slices.Concat(log.all(), successors.all()), k.sent, "no call is repeated")
				require.NotEmpty(k, successors.all(), "only the calls that close gaps delay the handover")
				require.GreaterOrEqual(k, slices.Min(successors.all()), 12)
			})
		})
	}
}

func TestResultsBehindAFailingRecordAreRepeated(t *testing.T) {
	for name, end := range endings {
		t.Run(name, func(t *testing.T) {
			on(t, embeddedGroups, 2, func(k *kit) {
				k.keys = 20
				k.produce(20)
				var log, successors callLog
				p := k.run(log.wrap(retriable(k.failing(oneOf(6, 7)))), txnloop.Concurrency(8))
				k.eventually("the others are processed", func() bool { return len(log.succeeded()) == 18 })
				end(p, successors.wrap(k.mirror))
				require.NoError(k, p.stop())
				k.finished()
				require.EqualValues(k, 6, p.Stats().Records)
				require.Len(k, successors.all(), 14)
			})
		})
	}
}

func TestConcurrentCallsDeadLetterOnlyPoisonRecords(t *testing.T) {
	on(t, embedded, 2, func(k *kit) {
		k.keys = 10
		k.produce(100)
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			switch number(recs[0]) {
			case 11:
				return errBad
			case 22:
				tx.Reject(recs[0], errBad)
				return nil
			case 33:
				tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: make([]byte, 2<<20)}, nil)
			}
			return k.uneven(ctx, tx, recs)
		}, txnloop.Concurrency(8), txnloop.DeadLetters(k.letters), txnloop.RetryFor(time.Second))
		k.finished(11, 22, 33)
	})
}

func TestConcurrentCallThatEnlistsEndsRun(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(1)
		err := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			_, err := tx.Enlist(participant{}, txnsession.PhaseWork)
			assert.Error(k, err)
			return k.mirror(ctx, tx, recs)
		}, txnloop.Concurrency(2)).wait()
		require.ErrorContains(k, err, "requires Concurrency(1)")
		k.run(k.mirror)
		k.finished()
	})
}
