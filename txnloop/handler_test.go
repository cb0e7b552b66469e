package txnloop_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The handler overwrites its records and fails. Then it forwards them, with a context that it cancels.
func TestRecordsAreRetriedAsTheyWereRead(t *testing.T) {
	on(t, alsoKafka, 2, func(k *kit) {
		k.produce(10)
		calls := 0
		var written, dropped atomic.Int32
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			ctx, cancel := context.WithCancel(ctx)
			cancel()
			calls++
			for _, r := range recs {
				assert.Equal(k, k.in+"v", r.Topic+string(r.Headers[0].Value))
				assert.Nil(k, r.Key)
				r.Topic, r.Context, r.Headers[0].Value[0] = "", ctx, 'x'
				if calls == 1 {
					r.Value[0] = '7'
				}
				tx.Produce(ctx, r, func(_ *kgo.Record, err error) {
					map[error]*atomic.Int32{nil: &written, kgo.ErrAborting: &dropped}[err].Add(1)
				})
			}
			if calls == 1 {
				return errBad
			}
			return nil
		}, txnloop.ProducerOpts(kgo.DefaultProduceTopic(k.out)))
		k.finished()
		require.EqualValues(k, 10, written.Load())
		require.Positive(k, dropped.Load())
	})
}

func TestMisuseOfTxEndsRun(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		for want, misuse := range map[string]func(*txnloop.Tx, *kgo.Record){
			"set its Topic":       func(tx *txnloop.Tx, r *kgo.Record) { tx.Produce(k.Context(), r, nil) },
			"is nil":              func(tx *txnloop.Tx, _ *kgo.Record) { tx.Produce(k.Context(), nil, nil) },
			"DefaultProduceTopic": func(tx *txnloop.Tx, _ *kgo.Record) { tx.Produce(k.Context(), new(kgo.Record), nil) },
			"none of this call's": func(tx *txnloop.Tx, _ *kgo.Record) { tx.Reject(new(kgo.Record), nil) },
			"no DeadLetters":      func(tx *txnloop.Tx, r *kgo.Record) { tx.Reject(r, errBad) },
		} {
			err := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
				misuse(tx, recs[0])
				return k.mirror(ctx, tx, recs)
			}).wait()
			require.ErrorContains(k, err, want)
		}
		require.Empty(k, k.read(k.out))
		require.Len(k, k.read(k.in), 1)
	})
}

type participant struct{ verdicts chan txnsession.Verdict }

func (participant) Flush(context.Context) error   { return nil }
func (participant) Discard(context.Context) error { return nil }
func (p participant) Settle(v txnsession.Verdict) { p.verdicts <- v }

func TestTxFailsOnceTheHandlerHasReturned(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		escaped := make(chan *txnloop.Tx, 1)
		p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			escaped <- tx
			return k.mirror(ctx, tx, recs)
		})
		k.finished()
		for _, tx := range []*txnloop.Tx{<-escaped, new(txnloop.Tx)} {
			var err error
			tx.Produce(k.Context(), &kgo.Record{Topic: k.out}, func(_ *kgo.Record, e error) { err = e })
			require.ErrorIs(k, err, txnloop.ErrTxDone)
			_, err = tx.Enlist(participant{}, txnsession.PhaseWork)
			require.ErrorIs(k, err, txnloop.ErrTxDone)
			tx.Reject(nil, nil)
		}
		require.Len(k, p.said("Reject had no effect"), 1)
	})
}

// The second call of a transaction enlists a participant and fails, which undoes the first too.
func TestParticipantIsAbortedWithItsCall(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(2)
		db, failed := participant{make(chan txnsession.Verdict, 2)}, false
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			_ = k.mirror(ctx, tx, recs)
			if number(recs[0]) == 0 {
				return nil
			}
			_, err := tx.Enlist(db, txnsession.PhaseWork)
			if k.pass(time.Second); !failed {
				failed, err = true, errBad
			}
			return err
		}, txnloop.MaxRecords(1))
		k.finished()
		require.Equal(k, txnsession.Aborted, <-db.verdicts)
		require.Equal(k, txnsession.Committed, <-db.verdicts)
	})
}

func TestNoTransactionIsOpenWhileTheHandlerWorks(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(2)
		p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			_ = k.mirror(ctx, tx, recs)
			k.pass(time.Duration(number(recs[0])) * 5 * time.Minute)
			return ctx.Err()
		}, txnloop.MaxRecords(1), txnloop.HandlerTimeout(time.Hour))
		k.pass(4*time.Minute + 15*time.Second) // between two recommits of the idle offset
		require.Empty(k, k.ids("Ongoing"))
		require.Equal(k, []int{0}, k.read(k.out))
		k.finished()
		require.Zero(k, p.Stats().Retries)
	})
}

// The commit of record 0 fails while the handler works on record 1.
func TestSlowCallDoesNotOvertakeAnAbortedOne(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		p := k.process()
		rejected := p.inject(kmsg.TxnOffsetCommit, faultnet.Answer, 1, kerr.IllegalGeneration.Code)
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			k.pass(time.Duration(number(recs[0])) * time.Second)
			return k.mirror(ctx, tx, recs)
		}, txnloop.MaxRecords(1))
		k.finished()
		require.Equal(k, 1, rejected.Hits())
	})
}

func TestLargeOutputIsNotHeldInMemory(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if len(k.ids()) > 0 {
				return k.mirror(ctx, tx, recs)
			}
			value, written := make([]byte, 1<<19), make(chan error, 130)
			for range cap(written) {
				tx.Produce(ctx, &kgo.Record{Topic: k.letters, Value: value}, func(_ *kgo.Record, err error) { written <- err })
			}
			assert.NoError(k, <-written)
			return errBad
		})
		k.finished()
	})
}

// The handler hangs. Another process does its work, and the first commits nothing when it wakes.
func TestHandlerOutlastsTheRebalanceTimeout(t *testing.T) {
	on(t, []setup{cooperative, eagerTV0, kafkaGroup, withClaims, withKIP1289}, 1, func(k *kit) {
		k.produce(3)
		var hung atomic.Bool
		wake, letWake := context.WithCancel(k.Context())
		slow := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			hung.Store(true)
			<-wake.Done()
			return k.mirror(ctx, tx, recs)
		}, txnloop.HandlerTimeout(time.Second))
		k.eventually("it hangs", hung.Load)
		other := k.run(k.mirror, txnloop.HandlerTimeout(time.Second))
		k.finished()
		require.Len(k, slow.said("rebalance timeout"), 1)
		require.Empty(k, slow.failed("leave"))
		require.NoError(k, other.stop())
		letWake()
		k.produce(1)
		k.finished()
	})
}

func TestBatchThatTakesTooLongIsBisected(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(10)
		slow := oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			k.pass(30 * time.Millisecond)
			return ctx.Err()
		})
		p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			return errors.Join(k.mirror(ctx, tx, recs), slow(ctx, tx, recs)) // this Each must not end early
		}, txnloop.HandlerTimeout(100*time.Millisecond))
		k.finished()
		require.Len(k, p.said("HandlerTimeout"), 1)
	})
}

// A whole poll would take longer than HandlerTimeout and StopTimeout.
func TestEachCommitsSlowRecordsIncrementally(t *testing.T) {
	on(t, embedded, 2, func(k *kit) {
		k.produce(80)
		var calls atomic.Int32
		slow := oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			calls.Add(1)
			k.pass(400 * time.Millisecond)
			return k.mirror(ctx, tx, recs)
		})
		p := k.run(slow)
		k.pass(5 * time.Second)
		require.NoError(k, p.stop())
		require.NotEmpty(k, k.read(k.out))
		k.run(slow)
		k.pass(25 * time.Second)
		k.finished()
		require.EqualValues(k, 80, calls.Load())
	})
}

func TestPromisesOfAStuckCallAreCalledWhenItReturns(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		entered, proceed, promised := make(chan struct{}), make(chan struct{}), make(chan error, 2)
		p := k.run(func(ctx context.Context, tx *txnloop.Tx, _ []*kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: k.out}, func(_ *kgo.Record, err error) { promised <- err })
			close(entered)
			<-proceed
			return nil
		})
		<-entered
		require.ErrorIs(k, p.stop(), txnloop.ErrStuck)
		close(proceed)
		k.pass(time.Second)
		require.Len(k, promised, 1)
		require.ErrorIs(k, <-promised, kgo.ErrAborting)
	})
}

// docs/getting-started.md warns that only what a handler writes through tx takes effect exactly once.
func TestAbortRepeatsAHandlersOtherEffectsButNotItsOutput(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TransactionAbortable.Code})
		var mails atomic.Int32
		handler := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, order *kgo.Record) error {
			mails.Add(1)
			tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: order.Value}, nil)
			return nil
		})
		require.NoError(t, txnlooptest.Run(t.Context(), e.Cluster, handler, []*kgo.Record{bubble.Order("tea")}))
		require.EqualValues(t, 2, mails.Load())
		e.RequireCommitted("bills", "tea")
	})
}

// docs/txnloop.md advises giving the other service an idempotency key.
func TestIdempotencyKeyHidesARepeatedCallFromAService(t *testing.T) {
	on(t, bothGroups, 1, func(k *kit) {
		k.produce(3)
		var mu sync.Mutex
		requests := 0
		charged := make(map[string]bool)
		p := k.process()
		aborted := p.inject(kmsg.Produce, faultnet.Answer, 1, kerr.TransactionAbortable.Code)
		p.run(k.source(), oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			mu.Lock()
			defer mu.Unlock()
			requests++
			charged[fmt.Sprint(recs[0].Topic, "/", recs[0].Partition, "/", recs[0].Offset)] = true
			return k.mirror(ctx, tx, recs)
		}))
		k.finished()
		require.NoError(k, p.stop())
		require.Equal(k, 1, aborted.Hits())
		require.Greater(k, requests, 3)
		require.Len(k, charged, 3)
	})
}
