package sharesink_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// without removes the record with number n from a batch, and returns it as the batch's RecordErrors.
func without(rs []*shareconsumer.Record, n int, err error) ([]*shareconsumer.Record, sharesink.RecordErrors) {
	bad := make(sharesink.RecordErrors)
	return slices.DeleteFunc(slices.Clone(rs), func(r *shareconsumer.Record) bool {
		if numberOf(r) == n {
			bad[r] = err
		}
		return bad[r] != nil
	}), bad
}

func TestJoinedRecordErrorsAllCount(t *testing.T) {
	eachTolerant(t, 1, func(s *tolerant) {
		s.cfg.DeadLetterTopic = s.letters
		s.produce(10)
		s.start(func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			_, first := without(rs, 3, errPoison)
			_, second := without(rs, 7, errPoison)
			return fmt.Errorf("saving: %w", errors.Join(first, fmt.Errorf("second table: %w", second)))
		})
		s.requireAfter(10*time.Second, 8, 2)
		s.stop()
		require.Equal(s, map[string]int{"3": 1, "7": 1}, s.read(s.letters))
	})
}

func TestRecordErrorsDoNotHideAJoinedError(t *testing.T) {
	for name, tt := range map[string]struct{ poison, discarded int }{"empty": {-1, 0}, "one record": {3, 1}} {
		t.Run(name, func(t *testing.T) {
			eachTolerant(t, 1, func(s *tolerant) {
				db := new(bulkStore)
				db.isDown.Store(true)
				s.produce(10)
				s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
					good, bad := without(rs, tt.poison, errPoison)
					return errors.Join(bad, db.write(ctx, tc, good))
				})
				s.requireAfter(2*time.Minute, 0, tt.discarded)
				db.isDown.Store(false)
				s.requireAfter(30*time.Second, 10-tt.discarded, tt.discarded)
				s.stop()
				require.Len(s, db.stored, 10-tt.discarded)
			})
		})
	}
}

func TestErrorThatOnlyLabelsRecordErrorsRejectsNoOtherRecord(t *testing.T) {
	errPartial := errors.New("some records failed")
	for name, tt := range map[string]struct {
		err       error
		discarded int
	}{"rejected": {errPoison, 1}, "retried": {sharesink.Retriable(errDown), 0}} {
		t.Run(name, func(t *testing.T) {
			eachTolerant(t, 1, func(s *tolerant) {
				s.cfg.RetryFor = 0
				var calls atomic.Int64
				var isFixed atomic.Bool
				s.produce(10)
				s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
					calls.Add(1)
					if good, bad := without(rs, 3, tt.err); len(bad) > 0 && !isFixed.Load() {
						return errors.Join(s.mirror(ctx, tc, good), fmt.Errorf("%w: %w", errPartial, bad))
					}
					return s.mirror(ctx, tc, rs)
				})
				time.Sleep(20 * time.Second) // the bubble's clock
				require.Less(s, calls.Load(), int64(50), "it backs off")
				if !s.inFlush { // a failed Flush accepts nothing
					s.requireAfter(0, 9, tt.discarded)
				}
				isFixed.Store(true)
				s.requireAfter(20*time.Second, 10-tt.discarded, tt.discarded)
				s.stop()
				if want := once("out ", 0, 10); s.cfg.Mode == sharesink.ExactlyOnce {
					if tt.discarded > 0 {
						delete(want, "out 3")
					}
					require.Equal(s, want, s.read(s.out))
				}
			})
		})
	}
}
