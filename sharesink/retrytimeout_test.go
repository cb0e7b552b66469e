package sharesink_test

import (
	"context"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// parsedRetryFor returns the RetryFor of a connector with errors.tolerance=all, a timeout, and further properties.
func parsedRetryFor(t *testing.T, timeout string, more ...string) time.Duration {
	t.Helper()
	connector := with(minimal, "errors.tolerance", "all", "errors.retry.timeout", timeout)
	cfg, err := sharesink.ParseConfig(share, with(connector, more...))
	require.NoError(t, err)
	return cfg.RetryFor
}

func TestRetryTimeoutOnlyLengthensRetryFor(t *testing.T) {
	for timeout, want := range map[string]time.Duration{
		"0":                    time.Minute,
		"59999":                time.Minute,
		"60001":                time.Minute + time.Millisecond,
		"2592000000":           30 * 24 * time.Hour,
		"9223372036854":        9223372036854 * time.Millisecond,
		"9223372036855":        math.MaxInt64,
		"9223372036854775807":  math.MaxInt64,
		"-1":                   math.MaxInt64,
		"-9223372036854775808": math.MaxInt64,
	} {
		require.Equal(t, want, parsedRetryFor(t, timeout), timeout)
		require.Zero(t, parsedRetryFor(t, timeout, "errors.tolerance", "none"), timeout)
		require.Zero(t, parsedRetryFor(t, timeout, "errors.deadletterqueue.topic.name", "dead"), timeout)
	}
}

func TestRetryTimeoutDecidesWhetherAPartialOutageDiscardsRecords(t *testing.T) {
	for timeout, discarded := range map[string]int{"0": 1, "120000": 1, "600000": 0, "9223372036854": 0, "-1": 0} {
		t.Run(timeout, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				s := newTolerant(k, k.atLeastOnce(), "put")
				s.cfg.RetryFor = parsedRetryFor(s.T, timeout)
				recovery := time.Now().Add(5 * time.Minute)
				db := &bulkStore{isPoison: func(n int) bool { return n == 3 && time.Now().Before(recovery) }}
				s.start(db.write)
				for time.Now().Before(recovery) {
					s.produce(10)
					time.Sleep(5 * time.Second) // the bubble's clock
				}
				s.requireAfter(time.Minute, s.sent-discarded, discarded)
				s.stop()
			})
		})
	}
}

func TestUnlimitedRetriesHoldBackNoGoodRecord(t *testing.T) {
	for name, fail := range map[string]func(context.Context, *tolerant, sharesink.TaskContext) error{
		"error": func(context.Context, *tolerant, sharesink.TaskContext) error { return errPoison },
		"too large": func(ctx context.Context, s *tolerant, tc sharesink.TaskContext) error {
			tc.Produce(ctx, &kgo.Record{Topic: s.out, Value: make([]byte, 1<<20)}, nil)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachTolerant(t, 1, func(s *tolerant) {
				s.cfg.RetryFor = parsedRetryFor(s.T, "-1")
				var isRepaired atomic.Bool
				s.produce(200)
				s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
					hasPoison := slices.ContainsFunc(rs, func(r *shareconsumer.Record) bool { return numberOf(r) == 3 })
					if hasPoison && !isRepaired.Load() {
						return fail(ctx, s, tc)
					}
					return nil
				})
				s.requireAfter(3*time.Minute, 199, 0)
				isRepaired.Store(true)
				s.requireAfter(20*time.Second, 200, 0)
				s.stop()
			})
		})
	}
}

func TestBadRecordStopsItsPartitionUntilTheRetryTimeout(t *testing.T) {
	const records, window = 2500, 2000
	runOn(t, embedded, 1, func(k *kit) {
		s := newTolerant(k, k.atLeastOnce(), "put")
		s.cfg.RetryFor = parsedRetryFor(s.T, "300000")
		s.produceInBatches(records)
		s.start((&bulkStore{isPoison: between(3, 4)}).write)
		time.Sleep(290 * time.Second) // the bubble's clock
		accepted, discarded, _ := s.hooks.sum()
		require.InDelta(s, window, accepted, 100)
		require.Zero(s, discarded)
		s.requireAfter(2*time.Minute, records-1, 1)
		s.stop()
	})
}
