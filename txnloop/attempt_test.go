package txnloop_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

// attemptLog records what Tx.Attempt returns for each number in each call.
type attemptLog struct {
	mu       sync.Mutex
	attempts map[int][]int
}

func (l *attemptLog) wrap(h txnloop.Handler) txnloop.Handler {
	l.attempts = make(map[int][]int)
	return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		l.mu.Lock()
		for _, r := range recs {
			l.attempts[number(r)] = append(l.attempts[number(r)], tx.Attempt(r))
		}
		l.mu.Unlock()
		return h(ctx, tx, recs)
	}
}

func (l *attemptLog) of(n int) []int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.attempts[n])
}

func TestAttemptCountsOnlyARecordsOwnFailures(t *testing.T) {
	for name, tc := range map[string]struct {
		wrap func(txnloop.Handler) txnloop.Handler
		opts []txnloop.Opt
	}{
		"batch":       {},
		"each":        {wrap: oneByOne},
		"concurrency": {opts: []txnloop.Opt{txnloop.Concurrency(4)}},
		"past gaps":   {opts: []txnloop.Opt{txnloop.Concurrency(4), txnloop.CommitPastGaps()}},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, bothGroups, 1, func(k *kit) {
				k.produce(6)
				var log attemptLog
				h := log.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					for i, r := range recs {
						switch {
						case number(r) != 2:
							_ = k.mirror(ctx, tx, recs[i:i+1])
						case tx.Attempt(r) == 3:
							tx.Reject(r, errBad)
						default:
							return errBad
						}
					}
					return nil
				})
				if tc.wrap != nil {
					h = tc.wrap(h)
				}
				k.run(h, append(tc.opts, txnloop.DeadLetters(k.letters))...)
				k.finished(2)
				require.Equal(k, []int{1, 2, 3}, slices.Compact(log.of(2)))
				for _, n := range []int{0, 1, 3, 4, 5} {
					require.Equal(k, []int{1}, slices.Compact(log.of(n)))
				}
			})
		})
	}
}

func TestAttemptIsUnchangedByAPostponementOrAnAbort(t *testing.T) {
	serialAndConcurrent(t, embedded, 1, func(k *kit, concurrency txnloop.Opt) {
		k.produce(1)
		var log attemptLog
		p := k.process()
		aborted := p.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.TransactionAbortable.Code)
		p.run(k.source(), log.wrap(k.deciding(new(tryLog), func(_ *kgo.Record, try int) error {
			return map[int]error{1: errBad, 2: txnloop.Postpone(time.Second), 3: txnloop.Retriable(errBad)}[try]
		})), concurrency)
		k.finished()
		require.Equal(k, 1, aborted.Hits())
		require.Equal(k, []int{1, 2, 2, 3, 3}, log.of(0))
	})
}

func TestAttemptIsUnchangedByAProbe(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		var log attemptLog
		k.run(oneByOne(log.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if len(log.of(1)) < 3 {
				return errBad
			}
			return k.mirror(ctx, tx, recs)
		})), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second))
		k.finished()
		require.Equal(k, []int{1, 1, 1, 1}, log.of(1))
	})
}

func TestAttemptFindsCopiesAndChangedRecords(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		got := make(chan []int, 1)
		k.run(oneByOne(func(_ context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			r := recs[0]
			if tx.Attempt(r) == 1 {
				return errBad
			}
			copied := *r
			r.Topic = k.out
			got <- []int{tx.Attempt(r), tx.Attempt(&copied), tx.Attempt(&kgo.Record{Topic: k.in, Offset: 7}), tx.Attempt(nil)}
			return nil
		})).awaitRecords(1)
		require.Equal(k, []int{2, 2, 1, 1}, <-got)
	})
}

func TestAttemptStartsAgainWithANewAssignment(t *testing.T) {
	on(t, []setup{eagerTV0}, 2, func(k *kit) {
		k.produce(2)
		var log attemptLog
		k.run(oneByOne(log.wrap(retriable(k.failing(oneOf(0, 1))))))
		k.pass(5 * time.Second)
		other := k.run(k.mirror)
		other.awaitRecords(1)
		k.pass(2 * time.Second)
		kept := log.of(1 - k.read(k.out)[0])
		require.Contains(k, kept[1:], 1)
	})
}

// docs/reference/txnloop-concurrency.md advises a batch handler to name the record.
func TestBatchHandlerThatNamesTheRecordDelaysNoOtherPartitionAndCountsAttempts(t *testing.T) {
	followedAndIgnored(t, cooperative, 2, func(k *kit, isFollowed bool) {
		k.produce(4)
		var attempt atomic.Int64
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			for _, r := range recs {
				if number(r) != 0 {
					continue
				}
				attempt.Store(int64(tx.Attempt(r)))
				err := txnloop.RetryAfter(errBad, 20*time.Second)
				if isFollowed {
					return &txnloop.RecordError{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Err: err}
				}
				return err
			}
			return k.mirror(ctx, tx, recs)
		})
		k.pass(10 * time.Second)
		require.Equal(k, isFollowed, k.committed(1) == 2)
		k.pass(20 * time.Second)
		require.Equal(k, isFollowed, attempt.Load() > 1)
	})
}

// docs/txnloop.md shows chargeUpToFiveTimes.

func chargeUpToFiveTimes(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	err := charge(ctx, tx, r)
	if err != nil && tx.Attempt(r) >= 5 {
		tx.Reject(r, err)
		return nil
	}
	return txnloop.RetryAfter(err, time.Minute) // nil if err is nil
}

func TestFifthFailedChargeIsRejected(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Write(`{"count": 2, "price": 3}`)
		var calls []time.Time
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("charges", []string{"orders"}),
			txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				calls = append(calls, time.Now())
				payments.calls.Store(0) // the next call fails
				return chargeUpToFiveTimes(ctx, tx, r)
			}), txnloop.DeadLetters("bad-orders"))
		require.NoError(t, err)
		require.NoError(t, loop.Run(e.Within(5*time.Minute)))
		require.Len(t, calls, 5)
		require.GreaterOrEqual(t, calls[4].Sub(calls[0]), 4*time.Minute, "a shorter outage rejects no order")
		e.RequireCommitted("bad-orders", `{"count": 2, "price": 3}`)
	})
}
