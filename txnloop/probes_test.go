package txnloop_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

func TestNoProbeBeforeRetryFor(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(10)
		var log callLog
		var recovered atomic.Bool
		p := k.run(oneByOne(log.wrap(k.failing(func(n int) bool { return n == 0 && !recovered.Load() }))), txnloop.RetryFor(20*time.Second))
		k.pass(19 * time.Second)
		require.Zero(k, slices.Max(log.all()))
		recovered.Store(true)
		k.finished()
		require.Empty(k, log.probed())
		require.Empty(k, p.failed("overtaken"))
	})
}

func TestRecordThatSucceedsAfterAProbeIsReported(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(10)
		var log callLog
		p := k.run(oneByOne(log.wrap(k.failing(func(n int) bool { return n == 0 && len(log.probed()) == 0 }))), txnloop.ProbeAhead(), txnloop.RetryFor(20*time.Second))
		k.finished() // the probe's output is discarded
		require.Equal(k, []int{1}, log.probed())
		require.Len(k, p.failed("overtaken"), 1)
		var overtaken *txnloop.RecordError
		require.ErrorAs(k, p.failed("overtaken")[0].Err, &overtaken)
		require.Zero(k, overtaken.Offset)
	})
}

func TestProbesTryTheNearestRecordFirst(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(100)
		var log callLog
		p := k.run(oneByOne(log.wrap(k.failing(func(int) bool { return len(log.probed()) < 4 }))),
			txnloop.ProbeAhead(), txnloop.RetryFor(5*time.Second), txnloop.DeadLetters(k.letters))
		k.finished()
		require.Equal(k, []int{1, 2, 3, 4}, log.probed())
		require.Empty(k, p.failed("overtaken"), "no probe has succeeded")
	})
}

func TestNoProbeWhileOtherPartitionsSucceed(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		var log callLog
		k.run(oneByOne(log.wrap(k.failing(oneOf(0)))), txnloop.RetryFor(10*time.Second), txnloop.DeadLetters(k.letters))
		for range 20 {
			k.produce(2)
			k.pass(time.Second)
		}
		require.Equal(k, []int{0}, k.read(k.letters))
		k.finished(0)
		require.Empty(k, log.probed())
	})
}

// A handler may reject a record without calling the service that is down.
func TestRejectedProbeIsNotASuccess(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(3)
		var log callLog
		k.run(oneByOne(log.wrap(func(_ context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if number(recs[0]) == 0 {
				return errBad
			}
			tx.Reject(recs[0], errBad)
			return nil
		})), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second), txnloop.DeadLetters(k.letters))
		k.pass(time.Minute)
		require.NotEmpty(k, log.probed())
		require.Empty(k, k.read(k.letters))
	})
}

func TestRetriableErrorCausesNoProbeAndNoDeadLetter(t *testing.T) {
	require.NoError(t, txnloop.Retriable(nil))
	require.ErrorIs(t, txnloop.Retriable(errBad), errBad)
	on(t, embedded, 2, func(k *kit) {
		k.produce(10)
		var log callLog
		var recovered atomic.Bool
		h := retriable(k.failing(func(n int) bool { return n == 0 && !recovered.Load() }))
		p := k.run(oneByOne(log.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if err := h(ctx, tx, recs); err != nil {
				return fmt.Errorf("wrapped: %w", err)
			}
			return nil
		})), txnloop.RetryFor(time.Second), txnloop.DeadLetters(k.letters))
		for range 3 {
			k.pass(20 * time.Second)
			k.produce(2)
		}
		require.ErrorIs(k, p.Status().Err, errBad)
		recovered.Store(true)
		k.finished()
		require.Empty(k, log.probed())
	})
}

// During an outage, record 1 succeeds because it needs no database.
func TestOneSuccessJustifiesOneDeadLetter(t *testing.T) {
	for _, concurrency := range []int{1, 4} {
		t.Run(fmt.Sprint("concurrency ", concurrency), func(t *testing.T) {
			on(t, embedded, 1, func(k *kit) {
				k.keys = 5
				k.produce(20)
				var recovered atomic.Bool
				p := k.run(oneByOne(k.failing(func(n int) bool { return n != 1 && !recovered.Load() })),
					txnloop.RetryFor(2*time.Second), txnloop.DeadLetters(k.letters), txnloop.Concurrency(concurrency))
				k.pass(2 * time.Minute)
				require.ErrorIs(k, p.Status().Err, errBad)
				recovered.Store(true)
				p.awaitRecords(k.sent)
				dead := k.read(k.letters)
				require.LessOrEqual(k, len(dead), 1)
				k.finished(dead...)
			})
		})
	}
}

// The handler stores the highest offset that it has applied. Offset 0 fails until a later record has been tried, or for 30 s.
// IsProbe's doc comment advises the safeguard.
func TestHandlerThatStoresItsOffsetLosesNoRecordToAProbe(t *testing.T) {
	ahead := []txnloop.Opt{txnloop.ProbeAhead()}
	for name, c := range map[string]struct {
		opts        []txnloop.Opt
		checksProbe bool
		failure     error
		want        []int
	}{
		"by default":   {failure: errBad, want: []int{0, 1, 2}},
		"no safeguard": {opts: ahead, failure: errBad, want: []int{2}},
		"IsProbe":      {opts: ahead, checksProbe: true, failure: errBad, want: []int{0, 1, 2}},
		"Retriable":    {opts: ahead, failure: txnloop.Retriable(errBad), want: []int{0, 1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.produce(3)
				applied := int64(-1)
				recoversAt := time.Now().Add(30 * time.Second)
				k.run(txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
					switch {
					case r.Offset <= applied:
						return nil
					case r.Offset == 0 && time.Now().Before(recoversAt):
						return c.failure
					case c.checksProbe && tx.IsProbe():
						recoversAt = time.Now()
					default:
						recoversAt = time.Now()
						applied = r.Offset
					}
					return k.mirror(ctx, tx, []*kgo.Record{r})
				}), append(c.opts, txnloop.RetryFor(10*time.Second))...)
				k.eventually("the offset is at the end", func() bool { return k.committed(0) == 3 })
				require.Equal(k, c.want, k.read(k.out))
			})
		})
	}
}

// Status.Err advises Reject and ProbeAhead.
func TestBadRecordWaitsForAComparisonInOrder(t *testing.T) {
	for name, end := range map[string]func(*kit, []txnloop.Opt){
		"Reject": func(k *kit, opts []txnloop.Opt) {
			k.run(txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				if number(r) == 0 {
					tx.Reject(r, errBad)
					return nil
				}
				return k.mirror(ctx, tx, []*kgo.Record{r})
			}), opts...)
		},
		"ProbeAhead": func(k *kit, opts []txnloop.Opt) { k.run(k.failing(oneOf(0)), append(opts, txnloop.ProbeAhead())...) },
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.produce(3)
				opts := []txnloop.Opt{txnloop.DeadLetters(k.letters), txnloop.RetryFor(10 * time.Second)}
				var highest atomic.Int64
				p := k.run(txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
					highest.Store(max(highest.Load(), r.Offset))
					return errBad
				}), opts...)
				k.pass(5 * time.Second)
				require.NotContains(k, p.Status().Err.Error(), "ProbeAhead", "it is too early to tell")
				k.pass(time.Minute)
				require.ErrorIs(k, p.Status().Err, errBad)
				require.ErrorContains(k, p.Status().Err, "call Tx.Reject for it, or set ProbeAhead")
				require.Zero(k, highest.Load())
				require.NoError(k, p.stop())

				end(k, opts)
				k.finished(0)
			})
		})
	}
}

func TestAnotherPartitionsSuccessNeedsNoProbeAhead(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		k.produce(4)
		k.run(oneByOne(k.failing(oneOf(0))), txnloop.DeadLetters(k.letters), txnloop.RetryFor(10*time.Second))
		k.pass(20 * time.Second)
		k.produce(2)
		k.finished(0)
	})
}
