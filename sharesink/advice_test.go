package sharesink_test

// These tests follow the advice of "Discarding only bad records" in docs/reference/sharesink.md, and show the harm of
// ignoring it.

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

func withAndWithout(t *testing.T, test func(s *tolerant, isAdvised bool)) {
	t.Helper()
	for name, isAdvised := range map[string]bool{"as advised": true, "against the advice": false} {
		t.Run(name, func(t *testing.T) {
			withSmallWindow(t, func(s *tolerant) { test(s, isAdvised) })
		})
	}
}

// The disk fills before the batch's last record. The topic is quiet, so the task has no spare. It can still upsert
// the records that it has stored.
func TestFullDiskOfAQuietSinkDiscardsARecordUnlessItsErrorIsRetriable(t *testing.T) {
	withAndWithout(t, func(s *tolerant, isAdvised bool) {
		var hasSpace atomic.Bool
		db := &bulkStore{isPoison: func(n int) bool { return n >= 5 && !hasSpace.Load() }}
		s.produce(6)
		s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			err := db.write(ctx, tc, rs)
			if err != nil && isAdvised {
				return sharesink.Retriable(err)
			}
			return err
		})
		s.requireAfter(10*time.Second, 5, 0)
		time.Sleep(3 * time.Minute) // the bubble's clock
		hasSpace.Store(true)
		if isAdvised {
			s.requireAfter(time.Minute, 6, 0)
		} else {
			s.requireAfter(time.Minute, 5, 1)
		}
		s.stop()
	})
}

// The table has a primary key, and record 3 is bad.
func TestPutThatWritesPartOfABatchHasStoredRecordsReportedAsDiscarded(t *testing.T) {
	withAndWithout(t, func(s *tolerant, isAdvised bool) {
		db := &bulkStore{isPoison: between(3, 4)}
		s.produceInBatches(40)
		s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if isAdvised {
				return db.insert(ctx, tc, rs)
			}
			for i := range rs {
				if err := db.insert(ctx, tc, rs[i:i+1]); err != nil {
					return err
				}
			}
			return nil
		})
		for range 24 { // a discard needs the success of another record
			time.Sleep(10 * time.Second) // the bubble's clock
			s.produce(1)
		}
		time.Sleep(10 * time.Second) // the bubble's clock
		want := once("", 0, s.sent)
		s.stop()
		delete(want, "3")
		require.Equal(s, want, db.stored)
		if isAdvised {
			require.Equal(s, []string{"0:3"}, discardedIn(&s.log))
		} else {
			require.Subset(s, discardedIn(&s.log), []string{"0:0", "0:1", "0:2", "0:3"})
		}
	})
}

// TestBadRecordStopsItsPartitionUntilTheRetryTimeout has the same wait with the default window.
func TestBadRecordDoesNotStopItsPartitionIfPutNamesIt(t *testing.T) {
	withAndWithout(t, func(s *tolerant, isAdvised bool) {
		s.cfg.RetryFor = parsedRetryFor(s.T, "300000")
		s.produceInBatches(400)
		s.start(func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			for _, r := range rs {
				switch {
				case numberOf(r) != 3:
				case isAdvised:
					return sharesink.RecordErrors{r: errPoison}
				default:
					return errPoison
				}
			}
			return nil
		})
		time.Sleep(30 * time.Second) // the bubble's clock
		accepted, _, _ := s.hooks.sum()
		require.Equal(s, isAdvised, accepted == 399, "%d records are accepted", accepted)
		require.NoError(s, s.worker.stop())
	})
}
