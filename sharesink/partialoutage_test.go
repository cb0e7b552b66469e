package sharesink_test

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/sharesink"
)

// docs/reference/sharesink.md advises a RetryFor that covers the longest partial outage.
func TestRetryForDecidesWhetherAPartialOutageDiscardsRecords(t *testing.T) {
	for retryFor, discarded := range map[time.Duration]int{0: 0, time.Minute: 1, 2 * time.Minute: 1, 10 * time.Minute: 0, math.MaxInt64: 0} {
		t.Run(retryFor.String(), func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				s := newTolerant(k, k.atLeastOnce(), "put")
				s.cfg.RetryFor = retryFor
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

func TestErrorToleranceLosesNothingWhileOneShardIsDown(t *testing.T) {
	for _, timeout := range []string{"0", "120000", "-1"} {
		t.Run("errors.retry.timeout="+timeout, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				cfg, err := sharesink.ParseConfig(share, map[string]string{
					"share.group.id": k.name, "topics": k.in, "errors.tolerance": "all", "errors.retry.timeout": timeout,
				})
				require.NoError(k, err)
				s := &tolerant{kit: k, cfg: cfg}
				recovery := time.Now().Add(10 * time.Minute)
				db := &bulkStore{isPoison: func(n int) bool { return n%10 == 0 && time.Now().Before(recovery) }}
				s.start(db.write)
				for time.Now().Before(recovery) {
					s.produce(3)
					time.Sleep(15 * time.Second) // the bubble's clock
				}
				s.requireAfter(time.Minute, s.sent, 0)
				require.NoError(s, s.worker.stop())
				require.Equal(s, once("", 0, s.sent), db.stored)
			})
		})
	}
}

func TestBadRecordStopsItsPartitionUntilRetryForHasPassed(t *testing.T) {
	const records, window = 2500, 2000
	runOn(t, embedded, 1, func(k *kit) {
		s := newTolerant(k, k.atLeastOnce(), "put")
		s.cfg.RetryFor = 5 * time.Minute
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
