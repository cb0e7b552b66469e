package state_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// writeSteadily writes 200 records of ten keys in a second.
func (k *kit) writeSteadily() {
	for i := range 200 {
		k.write(0, fmt.Sprint(i%10))
		bubble.Pass(5 * time.Millisecond)
	}
}

// timeToCommit returns how long the loop takes until it has committed a total number of records.
func (w *worker) timeToCommit(records int64) time.Duration {
	w.k.Helper()
	began := time.Now()
	for synctest.Wait(); w.Stats().Records < records; bubble.Pass(time.Millisecond) {
		require.Less(w.k, time.Since(began), time.Minute)
	}
	return time.Since(began)
}

func TestCommitsThatWriteAChangelogAreSpaced(t *testing.T) {
	counts := newTable()
	slowly := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		time.Sleep(45 * time.Millisecond) // the bubble's clock
		return count(counts)(ctx, tx, r)
	}
	onlyReads := func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		_, _, err := counts.Get(tx, r)
		return err
	}
	type opts = []txnloop.Opt
	for name, c := range map[string]struct {
		handle      recordFunc
		opts        opts
		wantCommits int
	}{
		"by default":         {count(counts), opts{counts.Opt()}, 11},
		"a long CommitEvery": {count(counts), opts{counts.Opt(), txnloop.CommitEvery(5 * time.Second)}, 11},
		"a short one":        {count(counts), opts{counts.Opt(), txnloop.CommitEvery(25 * time.Millisecond)}, 41},
		"none":               {count(counts), opts{counts.Opt(), txnloop.CommitEvery(0)}, 200},
		"concurrent calls":   {slowly, opts{counts.Opt(), txnloop.Concurrency(16)}, 11},
		"past gaps":          {slowly, opts{counts.Opt(), txnloop.Concurrency(16), txnloop.CommitPastGaps()}, 11},
		"nothing is written": {onlyReads, opts{counts.Opt()}, 200},
		"there is no table":  {func(context.Context, *txnloop.Tx, *kgo.Record) error { return nil }, nil, 200},
	} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				w := k.startLoop(k.source(), txnloop.Each(c.handle), c.opts...)
				bubble.Pass(10 * time.Second)
				before := w.Stats().Transactions
				k.writeSteadily()
				require.LessOrEqual(k, w.timeToCommit(200), 150*time.Millisecond)
				require.InDelta(k, c.wantCommits, w.Stats().Transactions-before, 1)
			})
		})
	}
}

// noWait is more than a commit takes that does not wait for a marker.
const noWait = 20 * time.Millisecond

// settle waits until both partitions are being fetched. The one that is restored later can miss a fetch that is
// already waiting at its broker, which delays its first record by up to half a second.
func (w *worker) settle() *worker {
	w.k.Helper()
	w.restores(2)
	bubble.Pass(time.Second)
	return w
}

// request writes records to a partition, and returns how long the loop takes to commit them.
func (w *worker) request(partition int32, keys ...string) time.Duration {
	w.k.Helper()
	total := w.Stats().Records + int64(len(keys))
	w.k.write(partition, keys...)
	return w.timeToCommit(total)
}

// spendMarkers sends one request after another until one waits. It returns how many markers the partition had saved.
func (w *worker) spendMarkers(partition int32) (saved int) {
	w.k.Helper()
	began := time.Now()
	requests := 1 // includes the one that waits
	for w.request(partition, "a", "b") < noWait {
		requests++
		require.Less(w.k, requests, 1000, "sustained traffic must wait")
	}
	earnedMeanwhile := int(time.Since(began) / (100 * time.Millisecond))
	return requests - earnedMeanwhile
}

func TestAPartitionSavesUpToAMinuteOfMarkers(t *testing.T) {
	for quiet, want := range map[time.Duration]int{0: 0, 5 * time.Second: 50, 2 * time.Minute: 600} {
		t.Run(quiet.String(), func(t *testing.T) {
			withTable(t, func(k *kit) {
				w := k.start(newTable()).settle()
				require.Less(k, w.request(0, "a"), noWait, "the first commit")
				bubble.Pass(quiet)
				require.InDelta(k, want, w.spendMarkers(0), 1)
			})
		})
	}
}

func TestACommitWaitsOnlyIfAPartitionThatItWritesHasNoMarker(t *testing.T) {
	withTable(t, func(k *kit) {
		w := k.start(newTable()).settle()
		w.spendMarkers(0)
		require.InDelta(k, 90*time.Millisecond, w.request(0, "a"), float64(15*time.Millisecond), "sustained traffic")
		require.Less(k, w.request(1, "c"), noWait, "another partition")

		total := w.Stats().Records + 2
		k.write(0, "a")
		k.write(1, "c")
		require.Greater(k, w.timeToCommit(total), noWait, "both partitions")

		k.write(0, "a")
		bubble.Pass(15 * time.Millisecond)
		w.cancel()
		require.Less(k, w.timeToCommit(total+1), noWait, "a drain")
	})
}

func TestCommitsThatCouldNotWaitLeaveNoDebt(t *testing.T) {
	withTable(t, func(k *kit) {
		w := k.start(newTable(), txnloop.MaxBufferedBytes(8<<10)).settle()
		for i := range 100 {
			k.write(0, fmt.Sprintf("%d=%01000d", i, i))
		}
		require.Less(k, w.timeToCommit(100), time.Second)
		require.Greater(k, w.Stats().Transactions, int64(15), "the full buffer has forced commits")
		bubble.Pass(100 * time.Millisecond)
		require.Less(k, w.request(0, "a"), noWait)
	})
}

// longestPause returns the longest time in which a loop begins no record of a backlog. That has 600 records of 1 kB.
func longestPause(t *testing.T, handle recordFunc, opts ...txnloop.Opt) (longest time.Duration) {
	var mu sync.Mutex
	var last time.Time
	timed := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		mu.Lock()
		if !last.IsZero() {
			longest = max(longest, time.Since(last))
		}
		last = time.Now()
		mu.Unlock()
		return handle(ctx, tx, r)
	}
	withTable(t, func(k *kit) {
		w := k.startLoop(k.source(), txnloop.Each(timed), opts...).restores(2)
		w.Pause()
		for i := range 600 {
			k.write(int32(i%2), fmt.Sprintf("%d=%01000d", i, i))
		}
		w.Resume()
		w.commits(600).stop()
	})
	return longest
}

func TestSpacingDoesNotHoldUpOtherWork(t *testing.T) {
	counts := newTable()
	failsOnce := func() recordFunc {
		var failed sync.Map
		return func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if _, hasFailed := failed.LoadOrStore(string(r.Key), true); r.Offset%20 == 0 && !hasFailed {
				return errors.New("by chance")
			}
			return count(counts)(ctx, tx, r)
		}
	}
	slowly := func() recordFunc {
		return func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			time.Sleep(time.Duration(1+r.Offset%7) * time.Millisecond) // the bubble's clock
			return count(counts)(ctx, tx, r)
		}
	}
	small := txnloop.MaxBufferedBytes(32 << 10)
	for name, c := range map[string]struct {
		handler func() recordFunc
		opts    []txnloop.Opt
	}{
		"a full buffer":              {slowly, []txnloop.Opt{small}},
		"a full buffer, with gaps":   {slowly, []txnloop.Opt{small, txnloop.Concurrency(16)}},
		"a full buffer, past gaps":   {slowly, []txnloop.Opt{small, txnloop.Concurrency(16), txnloop.CommitPastGaps()}},
		"retries in their own turns": {failsOnce, nil},
	} {
		t.Run(name, func(t *testing.T) {
			require.Less(t, longestPause(t, c.handler(), append(c.opts, counts.Opt())...), 50*time.Millisecond)
		})
	}
}

// The results behind a slow record take all the room that their partition gets.
func TestACommitThatEmptiesAFullBufferDoesNotWait(t *testing.T) {
	withTable(t, func(k *kit) {
		counts, release := newTable(), make(chan struct{})
		w := k.startLoop(k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if r.Partition == 0 && r.Offset == 0 {
				<-release
			}
			return count(counts)(ctx, tx, r)
		}), counts.Opt(), txnloop.MaxBufferedBytes(64<<10), txnloop.Concurrency(4)).restores(2)
		for i := range 100 {
			k.write(0, fmt.Sprintf("%d=%01000d", i, i))
		}
		bubble.Pass(5 * time.Second)
		w.spendMarkers(1)
		committed := w.Stats().Records
		k.write(1, "other") // the next commit writes a partition that has no marker
		synctest.Wait()
		close(release)
		require.Less(k, w.timeToCommit(committed+2), noWait)
	})
}

func TestEachEndsItsCallOnceItsWritesTakeAQuarterOfTheBuffer(t *testing.T) {
	raw := state.NewTable(changelog, state.Bytes())
	const records, valueSize = 40, 100 << 10
	set := func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		return raw.Set(tx, r, make([]byte, valueSize))
	}
	for name, c := range map[string]struct {
		keys        int
		isWrapped   bool
		wantLargest int
	}{
		"many keys":       {keys: records, wantLargest: 3},
		"one key":         {keys: 1, wantLargest: records},
		"a batch handler": {keys: records, isWrapped: true, wantLargest: records},
	} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				var keys []string
				for i := range records {
					keys = append(keys, fmt.Sprint(i%c.keys))
				}
				k.write(0, keys...)
				perCall := make(map[*txnloop.Tx]int)
				each := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
					perCall[tx]++
					return set(ctx, tx, r)
				})
				handler := each
				if c.isWrapped {
					handler = func(ctx context.Context, tx *txnloop.Tx, batch []*kgo.Record) error { return each(ctx, tx, batch) }
				}
				k.startLoop(k.source(), handler, raw.Opt(), txnloop.MaxBufferedBytes(1<<20)).commits(records).stop()
				largest, total := 0, 0
				for _, n := range perCall {
					largest = max(largest, n)
					total += n
				}
				require.Equal(k, c.wantLargest, largest)
				require.Equal(k, records, total, "no record runs twice")
			})
		})
	}
}
