package sharesink_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

var errDuplicateKey = errors.New("duplicate key")

// insert is write for a table with a primary key.
func (db *bulkStore) insert(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
	db.mu.Lock()
	hasDuplicate := slices.ContainsFunc(rs, func(r *shareconsumer.Record) bool { return db.stored[string(r.Value)] > 0 })
	db.mu.Unlock()
	if hasDuplicate && !db.isDown.Load() {
		return errDuplicateKey
	}
	return db.write(ctx, tc, rs)
}

func between(from, to int) func(int) bool { return func(n int) bool { return n >= from && n < to } }

// withSmallWindow runs a test in at-least-once mode, with a window of 200 records.
func withSmallWindow(t *testing.T, test func(*tolerant)) {
	t.Helper()
	t.Parallel()
	for _, op := range []string{"put", "flush"} {
		t.Run(op, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) { test(newTolerant(k, k.atLeastOnce(), op)) },
				txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.partition.max.record.locks": "200"})))
		})
	}
}

// produceInBatches keeps the batches small, because a broker locks a whole one even beyond its window.
func (s *tolerant) produceInBatches(n int) {
	for range n / 20 {
		s.produce(20)
	}
}

func TestSinkGetsPastABadRecordWithoutRepeatingAPut(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		db := &bulkStore{isPoison: between(3, 4)}
		s.produceInBatches(400)
		s.start(db.write)
		s.requireAfter(100*time.Second, 399, 1)
		s.stop()
		want := once("", 0, 400)
		delete(want, "3")
		require.Equal(s, want, db.stored)
	})
}

func TestOutageAfterTheWindowHasFilledLosesNothing(t *testing.T) {
	// Only some of the spares fail in the shorter outage.
	for _, outage := range []time.Duration{70 * time.Second, 10 * time.Minute} {
		t.Run(outage.String(), func(t *testing.T) {
			withSmallWindow(t, func(s *tolerant) {
				var isRepaired atomic.Bool
				db := &bulkStore{isPoison: func(n int) bool { return n == 3 || n == 5 && !isRepaired.Load() }}
				s.produceInBatches(400)
				s.start(db.insert)
				time.Sleep(20 * time.Second) // the bubble's clock
				db.isDown.Store(true)
				time.Sleep(outage) // the bubble's clock
				db.isDown.Store(false)
				// Record 5 will then have failed for RetryFor, but mostly in the outage.
				time.Sleep(40 * time.Second) // the bubble's clock
				require.Empty(s, discardedIn(&s.log))
				isRepaired.Store(true)
				s.requireAfter(3*time.Minute, 399, 1)
				s.stop()
				require.Equal(s, []string{"0:3"}, discardedIn(&s.log))
			})
		})
	}
}

func TestSinkGetsPastAThousandBadRecordsInARow(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		s, db := newTolerant(k, k.atLeastOnce(), "put"), &bulkStore{isPoison: between(100, 1100)}
		s.produceInBatches(3000)
		s.start(db.insert)
		s.requireAfter(10*time.Minute, 2000, 1000)
		s.stop()
		require.Len(s, db.stored, 2000)
	})
}

// The newest records in the window are all bad, and only the discard of record 250 lets good ones in.
func TestSinkWithAPrimaryKeyGetsPastARunAcrossTheEndOfTheWindow(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		s := newTolerant(k, k.atLeastOnce(), "put")
		isInRun := between(1500, 2500)
		db := &bulkStore{isPoison: func(n int) bool { return n == 250 || isInRun(n) }}
		s.start(db.insert)
		for range 50 {
			s.produce(100)
			time.Sleep(time.Second) // the bubble's clock
		}
		s.requireAfter(25*time.Minute, 3999, 1001)
		s.stop()
	})
}

// The records of a shard that is down look like bad ones, which TestSinkGetsPastAThousandBadRecordsInARow needs discarded.
func TestOutageOfOneShardForMinutesLosesNothing(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		var isRepaired atomic.Bool
		db := &bulkStore{isPoison: func(n int) bool { return n%5 == 0 && !isRepaired.Load() }}
		s.produceInBatches(400)
		s.start(db.insert)
		time.Sleep(3 * time.Minute) // the bubble's clock
		require.Empty(s, discardedIn(&s.log))
		isRepaired.Store(true)
		s.requireAfter(time.Minute, 400, 0)
		s.stop()
	})
}

func TestSinkNamesRecordErrorsIfTheWindowHasOnlyBadRecords(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		db := &bulkStore{isPoison: between(0, 200)}
		s.produceInBatches(400)
		s.start(db.insert)
		s.requireAfter(10*time.Minute, 0, 0)
		require.NoError(s, s.worker.stop())
		require.Contains(s, strings.Join(s.log.Messages(), "\n"), "RecordErrors")
		require.Empty(s, db.stored, "a record from beyond the window would later fail on its primary key")
	})
}

func TestIdempotentSinkGetsPastABadRecordIfItsSparesAreBadToo(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		isOldestSpare, isNewestSpare := between(50, 60), between(190, 200)
		db := &bulkStore{isPoison: func(n int) bool { return n == 0 || isOldestSpare(n) || isNewestSpare(n) }}
		s.produceInBatches(400)
		s.start(db.write)
		s.requireAfter(20*time.Minute, 379, 21)
		s.stop()
	})
}

// The disk fills in the middle of a batch. A repeated Put still succeeds, because it needs no space.
func TestFullDiskOfAnIdempotentSinkLosesNothing(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		var hasSpace atomic.Bool
		db := &bulkStore{isPoison: func(n int) bool { return n >= 30 && !hasSpace.Load() }}
		s.produceInBatches(400)
		s.start(db.write)
		s.requireAfter(20*time.Minute, 30, 0)
		hasSpace.Store(true)
		s.requireAfter(time.Minute, 400, 0)
		s.stop()
	})
}

// The repeated Put fails, so only later records can show that record 3 is bad.
func TestQuietSinkWithAPrimaryKeyHoldsBackAndDiscardsNoGoodRecord(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		db := &bulkStore{isPoison: between(3, 4)}
		s.produce(10)
		s.start(db.insert)
		s.requireAfter(20*time.Second, 9, 0)
		s.requireAfter(5*time.Minute, 9, 0)
		s.produce(1)
		s.requireAfter(30*time.Second, 10, 1)
		s.stop()
		require.Equal(s, []string{"0:3"}, discardedIn(&s.log))
		require.Zero(s, s.log.Count("RecordErrors"), "the window is not full")
	})
}

func TestQuietIdempotentSinkDoesNotCountAnOutageAgainstARecord(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		db := &bulkStore{isPoison: between(3, 4)}
		s.produce(10)
		s.start(db.write)
		s.requireAfter(20*time.Second, 9, 0)
		db.isDown.Store(true)
		s.requireAfter(5*time.Minute, 9, 0)
		db.isDown.Store(false)
		s.requireAfter(50*time.Second, 9, 0)
		s.requireAfter(time.Minute, 9, 1)
		s.stop()
	})
}

func TestTasksWithAPrimaryKeyDiscardOnlyBadRecordsAmongOutages(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		random := testkit.Rand(s)
		db := &bulkStore{isPoison: func(n int) bool { return n%197 == 196 }}
		s.cfg.Tasks = 3
		s.start(db.insert)
		for range 3 {
			for _, isDown := range []bool{false, true} {
				db.isDown.Store(isDown)
				for range 1 + random.IntN(6) {
					s.produceInBatches(20 + random.IntN(100))
					time.Sleep(time.Duration(random.IntN(30_000)) * time.Millisecond) // the bubble's clock
				}
			}
		}
		db.isDown.Store(false)
		for range 60 { // each task needs good records after its bad ones
			s.produce(1)
			time.Sleep(20 * time.Second) // the bubble's clock
		}
		require.NoError(s, s.worker.stop())
		require.NotEmpty(s, discardedIn(&s.log))
		for _, discarded := range discardedIn(&s.log) {
			n, _ := strconv.Atoi(strings.TrimPrefix(discarded, "0:"))
			require.True(s, db.isPoison(n), "record %d is good", n)
		}
		require.Len(s, db.stored, s.sent-s.sent/197)
	})
}

// An outage looks like a run of bad records, and each restart costs the locked records a delivery.
func TestSinkInAnOutageLocksNoMoreRecordsNearTheDeliveryLimit(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.config("share.delivery.count.limit", "3")
		s, db := newTolerant(k, k.atLeastOnce(), "put"), new(bulkStore)
		s.cfg.RetryFor, s.cfg.MaxBackoff = 5*time.Second, 100*time.Millisecond
		db.isDown.Store(true)
		s.produceInBatches(1000)
		for _, outage := range []time.Duration{20 * time.Second, 4 * time.Minute} {
			s.start(db.write)
			time.Sleep(outage) // the bubble's clock
			require.NoError(s, s.worker.stop())
		}
		var inLastDelivery atomic.Int32
		s.start(func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			for _, r := range rs {
				if r.DeliveryCount() == 3 {
					inLastDelivery.Add(1)
				}
			}
			return nil
		})
		s.requireAfter(5*time.Minute, 1000, 0)
		require.Less(s, inLastDelivery.Load(), int32(600))
	})
}

// The records that arrive after the outage replace the spares, so the first success is not that of a spare.
func TestOutageThatOnlyASpareHasMetDoesNotCountAgainstARecord(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		db := &bulkStore{isPoison: between(3, 4)}
		s.produceInBatches(100)
		s.start(db.insert)
		s.requireAfter(20*time.Second, 83, 0)
		db.isDown.Store(true)
		s.requireAfter(5*time.Minute, 83, 0)
		db.isDown.Store(false)
		s.produce(20)
		// Record 3 will then have failed for RetryFor, but mostly in the outage.
		time.Sleep(40 * time.Second) // the bubble's clock
		require.Empty(s, discardedIn(&s.log))
		s.requireAfter(2*time.Minute, 119, 1)
		s.stop()
	})
}

// Record 50 is the only spare, and fails between any two good records.
func TestBadSpareDoesNotRestartTheClocksForever(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		db := &bulkStore{isPoison: func(n int) bool { return n == 0 || n == 50 }}
		s.produce(51)
		s.start(db.insert)
		for range 4 {
			time.Sleep(2 * time.Minute) // the bubble's clock
			s.produce(1)
		}
		s.requireAfter(time.Minute, 53, 2)
		s.stop()
	})
}

func TestQuietIdempotentSinkDoesNotCountAnOutageThatEndsWithANewRecord(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		db := &bulkStore{isPoison: between(3, 4)}
		s.produce(10)
		s.start(db.write)
		s.requireAfter(20*time.Second, 9, 0)
		db.isDown.Store(true)
		s.requireAfter(2*time.Minute, 9, 0)
		db.isDown.Store(false)
		s.produce(1)
		s.requireAfter(40*time.Second, 10, 0)
		s.requireAfter(time.Minute, 10, 1)
		s.stop()
	})
}

// followedAndIgnored runs a test once with a rule of "Discarding only bad records" in docs/reference/sharesink.md
// followed, and once with that rule ignored.
func followedAndIgnored(t *testing.T, test func(s *tolerant, isFollowed bool)) {
	t.Helper()
	for name, isFollowed := range map[string]bool{"followed": true, "ignored": false} {
		t.Run(name, func(t *testing.T) {
			withSmallWindow(t, func(s *tolerant) { test(s, isFollowed) })
		})
	}
}

// The disk fills before the batch's last record. The topic is quiet, so the task has no spare. It can still upsert
// the records that it has stored.
func TestFullDiskOfAQuietSinkDiscardsARecordUnlessItsErrorIsRetriable(t *testing.T) {
	followedAndIgnored(t, func(s *tolerant, isFollowed bool) {
		var hasSpace atomic.Bool
		db := &bulkStore{isPoison: func(n int) bool { return n >= 5 && !hasSpace.Load() }}
		s.produce(6)
		s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			err := db.write(ctx, tc, rs)
			if err != nil && isFollowed {
				return sharesink.Retriable(err)
			}
			return err
		})
		s.requireAfter(10*time.Second, 5, 0)
		time.Sleep(3 * time.Minute) // the bubble's clock
		hasSpace.Store(true)
		if isFollowed {
			s.requireAfter(time.Minute, 6, 0)
		} else {
			s.requireAfter(time.Minute, 5, 1)
		}
		s.stop()
	})
}

// The table has a primary key, and record 3 is bad.
func TestPutThatWritesPartOfABatchHasStoredRecordsReportedAsDiscarded(t *testing.T) {
	followedAndIgnored(t, func(s *tolerant, isFollowed bool) {
		db := &bulkStore{isPoison: between(3, 4)}
		s.startWarm(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if isFollowed {
				return db.insert(ctx, tc, rs)
			}
			for i := range rs {
				if err := db.insert(ctx, tc, rs[i:i+1]); err != nil {
					return err
				}
			}
			return nil
		})
		s.produceInBatches(40)
		for range 24 { // a discard needs the success of another record
			time.Sleep(10 * time.Second) // the bubble's clock
			s.produce(1)
		}
		time.Sleep(10 * time.Second) // the bubble's clock
		want := once("", 0, s.sent)
		s.stop()
		delete(want, "3")
		require.Equal(s, want, db.stored)
		if isFollowed {
			require.Equal(s, []string{"0:3"}, discardedIn(&s.log))
		} else {
			require.Subset(s, discardedIn(&s.log), []string{"0:0", "0:1", "0:2", "0:3"})
		}
	})
}
