package txnloop_test

import (
	"context"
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

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

// withAndWithout runs a test twice: once following a piece of the manual's advice, and once ignoring it. The second run
// shows that the test has the case against which the advice protects.
func withAndWithout(t *testing.T, s setup, partitions int, test func(k *kit, isAdvised bool)) {
	t.Helper()
	for name, isAdvised := range map[string]bool{"as advised": true, "against the advice": false} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{s}, partitions, func(k *kit) { test(k, isAdvised) })
		})
	}
}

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

func TestHandlerThatWaitsForAPromiseNeverFinishes(t *testing.T) {
	withAndWithout(t, cooperative, 1, func(k *kit, isAdvised bool) {
		k.produce(1)
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			written := make(chan struct{})
			tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: recs[0].Value}, func(*kgo.Record, error) { close(written) })
			if !isAdvised {
				select {
				case <-written:
				case <-ctx.Done():
				}
			}
			return ctx.Err()
		}, txnloop.HandlerTimeout(5*time.Second))
		k.pass(20 * time.Second)
		require.Equal(k, isAdvised, len(k.read(k.out)) == 1)
	})
}

func TestOutputOfAGoroutineIsCommittedOnlyIfTheHandlerWaitsForIt(t *testing.T) {
	withAndWithout(t, cooperative, 1, func(k *kit, isAdvised bool) {
		k.produce(1)
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			var work sync.WaitGroup
			work.Go(func() { assert.NoError(k, k.taking(time.Second)(ctx, tx, recs)) })
			if isAdvised {
				work.Wait()
			}
			return nil
		})
		k.pass(10 * time.Second)
		require.EqualValues(k, 1, k.committed(0))
		require.Equal(k, isAdvised, len(k.read(k.out)) == 1)
	})
}

// A record takes 50 ms, so a full call takes 25 s, and outlasts the default StopTimeout.
func TestSmallerCallsOfASlowHandlerAreNotRepeatedAfterAStop(t *testing.T) {
	for name, c := range map[string]struct {
		opts       []txnloop.Opt
		isRepeated bool
	}{
		"full calls":  {isRepeated: true},
		"MaxRecords":  {opts: []txnloop.Opt{txnloop.MaxRecords(100)}},
		"Concurrency": {opts: []txnloop.Opt{txnloop.Concurrency(2)}},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.produce(500)
				var handled atomic.Int64
				p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					for range recs {
						if ctx.Err() != nil {
							return ctx.Err()
						}
						k.pass(50 * time.Millisecond)
						handled.Add(1)
					}
					return k.mirror(ctx, tx, recs)
				}, c.opts...)
				k.eventually("the handler has begun", func() bool { return handled.Load() > 0 })
				require.NoError(k, p.stop())
				require.Equal(k, c.isRepeated, k.committed(0) < handled.Load())
			})
		})
	}
}

// The handler stores the highest offset that it has applied. Offset 0 fails until a later record has been tried, or for 30 s.
func TestHandlerThatStoresItsOffsetLosesNoRecordToAProbe(t *testing.T) {
	for name, c := range map[string]struct {
		checksProbe bool
		failure     error
		want        []int
	}{
		"no safeguard": {failure: errBad, want: []int{2}},
		"IsProbe":      {checksProbe: true, failure: errBad, want: []int{0, 1, 2}},
		"Retriable":    {failure: txnloop.Retriable(errBad), want: []int{0, 1, 2}},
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
				}), txnloop.RetryFor(10*time.Second))
				k.eventually("the offset is at the end", func() bool { return k.committed(0) == 3 })
				require.Equal(k, c.want, k.read(k.out))
			})
		})
	}
}

func TestBatchHandlerThatNamesTheRecordDelaysNoOtherPartitionAndCountsAttempts(t *testing.T) {
	withAndWithout(t, cooperative, 2, func(k *kit, isAdvised bool) {
		k.produce(4)
		var attempt atomic.Int64
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			for _, r := range recs {
				if number(r) != 0 {
					continue
				}
				attempt.Store(int64(tx.Attempt(r)))
				err := txnloop.RetryAfter(errBad, 20*time.Second)
				if isAdvised {
					return &txnloop.RecordError{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Err: err}
				}
				return err
			}
			return k.mirror(ctx, tx, recs)
		})
		k.pass(10 * time.Second)
		require.Equal(k, isAdvised, k.committed(1) == 2)
		k.pass(20 * time.Second)
		require.Equal(k, isAdvised, attempt.Load() > 1)
	})
}

func TestLongPostponementSurvivesRestartsOnlyInAConsumerGroup(t *testing.T) {
	on(t, bothGroups, 1, func(k *kit) {
		const delay = 2 * time.Minute
		k.produce(1)
		var calls callLog
		whenDue := oneByOne(calls.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if wait := time.Until(recs[0].Timestamp.Add(delay)); wait > 0 {
				return txnloop.Postpone(wait)
			}
			return k.mirror(ctx, tx, recs)
		}))
		for range 5 {
			before := calls.count()
			p := k.run(whenDue, txnloop.DeadLetters(k.letters))
			k.eventually("the record is postponed", func() bool { return calls.count() > before })
			require.NoError(k, p.stop())
		}
		require.Empty(k, k.read(k.out), "the record is not due yet")
		if k.share {
			k.finished(0)
			return
		}
		k.run(whenDue, txnloop.DeadLetters(k.letters))
		k.pass(delay)
		k.finished()
	})
}

// Three partitions have a backlog of slow records, and the fourth gets 750 ms of work.
func TestLargerBufferLetsABurstPassTheBacklogs(t *testing.T) {
	withAndWithout(t, cooperative, 4, func(k *kit, isAdvised bool) {
		limit := txnloop.MaxBufferedBytes(200 << 10)
		if isAdvised {
			limit = txnloop.MaxBufferedBytes(16 << 20)
		}
		for partition := range int32(3) {
			k.upload(partition, 600, nil)
		}
		k.run(txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			if r.Partition < 3 {
				k.pass(200 * time.Millisecond)
			}
			k.pass(time.Millisecond / 2)
			return nil
		}), limit).awaitPartitions(4)
		k.pass(10 * time.Second)
		k.upload(3, 1500, nil)
		k.pass(3 * time.Second)
		require.Equal(k, isAdvised, k.committed(3) == 1500, "committed: %d", k.committed(3))
	})
}
