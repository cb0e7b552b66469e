package txnloop_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

var bothGroups = []setup{cooperative, withClaims}

// tryLog records when each number reaches a handler.
type tryLog struct {
	mu    sync.Mutex
	times map[int][]time.Time
}

// add returns the number of this try, from 1.
func (l *tryLog) add(r *kgo.Record) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.times == nil {
		l.times = make(map[int][]time.Time)
	}
	l.times[number(r)] = append(l.times[number(r)], time.Now())
	return len(l.times[number(r)])
}

func (l *tryLog) of(n int) []time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.times[n])
}

// deciding returns a handler for batches that mirrors each record, and stops at the first error of decide.
func (k *kit) deciding(log *tryLog, decide func(r *kgo.Record, try int) error) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		for i, r := range recs {
			_ = k.mirror(ctx, tx, recs[i:i+1])
			if err := decide(r, log.add(r)); err != nil {
				return err
			}
		}
		return nil
	}
}

func naming(r *kgo.Record, err error) error {
	return &txnloop.RecordError{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Err: err}
}

func (p *process) requireNoFailure() {
	p.k.Helper()
	st := p.Status()
	require.NoError(p.k, st.Err)
	for _, partition := range st.Partitions {
		require.Zero(p.k, partition.BlockedSince)
	}
	require.Empty(p.k, p.said("loop failure"))
	require.Empty(p.k, p.failed("handle"))
	require.Zero(p.k, p.Stats().Retries)
}

func TestPostponeDelaysOnlyItsRecordAndIsNoFailure(t *testing.T) {
	const delay = 40 * time.Second // longer than a lock
	for name, tc := range map[string]struct {
		isEach bool
		opts   []txnloop.Opt
		passed []int // in a consumer group
	}{
		"each":        {isEach: true, passed: []int{0, 1, 3, 5, 7}},
		"batch":       {passed: []int{0, 1, 3, 5, 7}},
		"concurrency": {opts: []txnloop.Opt{txnloop.Concurrency(4)}, passed: []int{0, 1, 3, 5, 7}},
		"past gaps":   {opts: []txnloop.Opt{txnloop.Concurrency(4), txnloop.CommitPastGaps()}, passed: []int{0, 1, 3, 4, 5, 7}},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, bothGroups, 2, func(k *kit) {
				k.keys = 4
				k.produce(8)
				var log tryLog
				h := k.deciding(&log, func(r *kgo.Record, try int) error {
					if number(r) != 2 || try > 1 {
						return nil
					}
					return txnloop.Retriable(fmt.Errorf("wrapped: %w", naming(r, txnloop.Postpone(delay))))
				})
				if tc.isEach {
					h = oneByOne(h)
				}
				p := k.run(h, append(tc.opts, txnloop.RetryFor(time.Second), txnloop.DeadLetters(k.letters))...)
				k.pass(delay / 2)
				passed := tc.passed
				if k.share {
					passed = []int{0, 1, 3, 4, 5, 6, 7}
				}
				require.ElementsMatch(k, passed, k.read(k.out))
				p.requireNoFailure()
				for _, st := range p.Status().Partitions {
					require.Equal(k, st.Partition == 0, st.Postponed)
				}
				p.awaitRecords(8)
				require.ElementsMatch(k, []int{0, 1, 2, 3, 4, 5, 6, 7}, k.read(k.out))
				tries := log.of(2)
				require.Len(k, tries, 2)
				require.Equal(k, delay, tries[1].Sub(tries[0]))
				require.True(k, k.share || !log.of(6)[0].Before(tries[1]), "the same key has overtaken it")
				p.requireNoFailure()
			})
		})
	}
}

func TestPostponedBatchIsCalledAgainByPartition(t *testing.T) {
	on(t, bothGroups, 2, func(k *kit) {
		k.produce(6)
		var log tryLog
		until := time.Now().Add(20 * time.Second)
		p := k.run(k.deciding(&log, func(r *kgo.Record, _ int) error {
			if r.Partition == 0 && time.Now().Before(until) {
				return txnloop.Postpone(3 * time.Second)
			}
			return nil
		}))
		k.pass(10 * time.Second)
		require.ElementsMatch(k, []int{1, 3, 5}, k.read(k.out))
		k.finished()
		p.requireNoFailure()
	})
}

func TestShortPostponementDoesNotSpin(t *testing.T) {
	for delay, most := range map[time.Duration]int{-time.Hour: 10, 0: 10, time.Millisecond: 201} {
		t.Run(delay.String(), func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.produce(1)
				var log tryLog
				k.run(k.deciding(&log, func(_ *kgo.Record, try int) error {
					if try > most || time.Since(log.of(0)[0]) >= 2*time.Second {
						return nil
					}
					return txnloop.Postpone(delay)
				}))
				k.finished()
				require.LessOrEqual(k, len(log.of(0)), most)
			})
		})
	}
}

func TestPostponementDoesNotCountTowardRetryFor(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		var log tryLog
		var calls callLog
		p := k.run(calls.wrap(oneByOne(k.deciding(&log, func(r *kgo.Record, try int) error {
			switch {
			case number(r) != 0 || try > 9:
				return nil
			case try%2 == 0:
				return txnloop.Postpone(6 * time.Second)
			}
			return errBad
		}))), txnloop.RetryFor(5*time.Second), txnloop.DeadLetters(k.letters))
		k.finished()
		require.Empty(k, calls.probed())
		require.Len(k, p.failed("handle"), 5)
	})
}

// Offset 1 is postponed by its probe. Neither it nor the next record with its key is probed after that.
func TestProbesPassOverPostponedKeys(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.upload(0, 4, func(n int) string { return []string{"a", "b", "b", "a"}[n] })
		var log tryLog
		var calls callLog
		p := k.run(calls.wrap(oneByOne(k.deciding(&log, func(r *kgo.Record, try int) error {
			switch {
			case number(r) == 0:
				return errBad
			case number(r) == 1 && try == 1:
				return txnloop.Postpone(30 * time.Second)
			}
			return nil
		}))), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second), txnloop.DeadLetters(k.letters))
		k.finished(0)
		require.Equal(k, []int{1, 3}, slices.Compact(calls.probed()))
		require.Equal(k, 30*time.Second, log.of(1)[1].Sub(log.of(1)[0]))
		require.GreaterOrEqual(k, log.of(2)[0].Sub(log.of(1)[0]), 30*time.Second)
		for _, f := range p.failed("handle") {
			require.ErrorIs(k, f.Err, errBad)
		}
	})
}

// Partition 0 keeps the member's brakes on, which hold only partitions with a failure.
func TestPostponedRecordIsNotBrakedByAnotherPartition(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		k.produce(2)
		var log tryLog
		k.run(oneByOne(k.deciding(&log, func(r *kgo.Record, _ int) error {
			if number(r) == 0 {
				return txnloop.Retriable(errBad)
			}
			return txnloop.Postpone(1300 * time.Millisecond)
		})))
		k.pass(10 * time.Second)
		tries := log.of(1)
		require.Greater(k, len(tries), 3)
		for i := 1; i < len(tries); i++ {
			require.Equal(k, 1300*time.Millisecond, tries[i].Sub(tries[i-1]))
		}
	})
}

func TestPostponedRecordHidesNoFailureAndDelaysNoStop(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(3)
		p := k.run(k.deciding(new(tryLog), func(r *kgo.Record, _ int) error {
			return []error{txnloop.Postpone(time.Hour), txnloop.Retriable(errBad), nil}[number(r)]
		}), txnloop.Concurrency(4))
		p.awaitFailure("handle")
		require.ErrorIs(k, p.Status().Err, errBad)
		began := time.Now()
		require.NoError(k, p.stop())
		require.Less(k, time.Since(began), 2*time.Second)
		require.Empty(k, p.failed("close gaps"))
	})
}

func TestPostponeBesideAFailureIsAFailure(t *testing.T) {
	for name, fail := range map[string]func([]*kgo.Record) error{
		"panic": func([]*kgo.Record) error { panic(txnloop.Postpone(time.Hour)) },
		"joined": func(recs []*kgo.Record) error {
			return errors.Join(naming(recs[0], errBad), naming(recs[len(recs)-1], txnloop.Postpone(time.Hour)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.produce(2)
				p := k.run(func(_ context.Context, _ *txnloop.Tx, recs []*kgo.Record) error { return fail(recs) })
				require.Less(k, p.awaitFailure("handle").Backoff, time.Second)
			})
		})
	}
}

func TestPostponedPartitionLeavesRoomForOthers(t *testing.T) {
	serialAndConcurrent(t, bothGroups, 2, func(k *kit, concurrency txnloop.Opt) {
		k.upload(0, 400, nil)
		p := k.run(oneByOne(k.deciding(new(tryLog), func(r *kgo.Record, _ int) error {
			if r.Partition == 0 {
				return txnloop.Postpone(time.Hour)
			}
			return nil
		})), concurrency, txnloop.MaxBufferedBytes(64<<10))
		k.pass(3 * time.Second)
		k.upload(1, 10, nil)
		k.pass(2 * time.Second)
		require.EqualValues(k, 10, p.Stats().Records)
		p.requireNoFailure()
	})
}

func TestPostponedRecordsShareATransaction(t *testing.T) {
	on(t, []setup{cooperative}, 6, func(k *kit) {
		k.produce(6)
		p := k.run(oneByOne(k.deciding(new(tryLog), func(_ *kgo.Record, try int) error {
			if try == 1 {
				return txnloop.Postpone(time.Second)
			}
			return nil
		})))
		p.awaitRecords(6)
		require.Less(k, p.Stats().Transactions, int64(4))
	})
}

func TestReplayBehindAPostponedRecordIsNotCommittedBeforeIt(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		k.replayForOther(1)
		k.run(oneByOne(k.deciding(new(tryLog), func(r *kgo.Record, try int) error {
			if number(r) == 1 && try == 1 {
				return txnloop.Postpone(10 * time.Second)
			}
			return nil
		})))
		k.pass(5 * time.Second)
		require.EqualValues(k, 1, k.committed(0))
		k.finished()
	})
}
