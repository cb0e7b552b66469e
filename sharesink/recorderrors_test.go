package sharesink_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// docs/sharesink.md shows orderTable.

type orderTable struct {
	insert      func(context.Context, ...*shareconsumer.Record) error // writes all records or none
	isDataError func(error) bool                                      // a record is at fault
}

func (t *orderTable) Put(ctx context.Context, orders []*shareconsumer.Record) error {
	err := t.insert(ctx, orders...)
	if err == nil || !t.isDataError(err) {
		return sharesink.Retriable(err) // nil if err is nil
	}
	failed := make(sharesink.RecordErrors)
	for _, order := range orders {
		err := t.insert(ctx, order)
		switch {
		case err == nil:
		case t.isDataError(err):
			failed[order] = err // dead-lettered or discarded
		default:
			failed[order] = sharesink.Retriable(err)
		}
	}
	return failed
}

func (*orderTable) Start(context.Context, sharesink.TaskContext) error { return nil }
func (*orderTable) Stop(context.Context) error                         { return nil }

func TestTolerantSinkThatNamesBadRecordsOutlastsAPartialOutage(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		cfg, err := sharesink.ParseConfig(map[string]string{"consumer.group.protocol": "share"},
			map[string]string{"name": "table", "topics": "orders", "errors.tolerance": "all"})
		require.NoError(t, err)
		e.StartAtEarliest(cfg.Group)
		// The first record gets a Put of its own, and the others share one.
		e.Write("water", "garbage", "tea", "on the failed shard", "cake")
		recovery := time.Now().Add(10 * time.Minute)
		var stored []string
		dataErrors := 0
		table := &orderTable{isDataError: func(err error) bool { return errors.Is(err, errPoison) }}
		table.insert = func(_ context.Context, orders ...*shareconsumer.Record) error {
			var values []string
			for _, order := range orders {
				value := string(order.Value)
				if value == "garbage" {
					dataErrors++
					return errPoison
				}
				if value == "on the failed shard" && time.Now().Before(recovery) {
					return bubble.ErrDown
				}
				values = append(values, value)
			}
			stored = append(stored, values...)
			return nil
		}
		worker, err := sharesink.New(e.Client, cfg, func() sharesink.Task { return table })
		require.NoError(t, err)
		require.NoError(t, worker.Run(e.Within(11*time.Minute)))
		require.Equal(t, []string{"water", "tea", "cake", "on the failed shard"}, stored)
		require.Equal(t, 2, dataErrors, "the bad record fails in its batch and alone")
	})
}

// TestBadRecordStopsItsPartitionUntilRetryForHasPassed has the same wait with the default window.
func TestBadRecordDoesNotStopItsPartitionIfPutNamesIt(t *testing.T) {
	followedAndIgnored(t, func(s *tolerant, isFollowed bool) {
		s.cfg.RetryFor = 5 * time.Minute
		s.produceInBatches(400)
		s.start(func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			for _, r := range rs {
				switch {
				case numberOf(r) != 3:
				case isFollowed:
					return sharesink.RecordErrors{r: errPoison}
				default:
					return errPoison
				}
			}
			return nil
		})
		time.Sleep(30 * time.Second) // the bubble's clock
		accepted, _, _ := s.hooks.sum()
		require.Equal(s, isFollowed, accepted == 399, "%d records are accepted", accepted)
		require.NoError(s, s.worker.stop())
	})
}
