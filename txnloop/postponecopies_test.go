package txnloop_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/txnloop"
)

// likeInbox marks a handler as the inbox marks its own. Unlike Each, it lets a test see whole calls.
func likeInbox(h txnloop.Handler) txnloop.Handler {
	return loopcall.MayLeave(h, func(*loopcall.Loop) {})
}

func TestWaitingRecordsAreCopiedOnlyAFewTimes(t *testing.T) {
	const records = 200
	for name, wait := range map[string]error{
		"Postpone":   txnloop.Postpone(20 * time.Millisecond),
		"RetryAfter": txnloop.RetryAfter(errBad, 20*time.Millisecond),
	} {
		t.Run(name, func(t *testing.T) {
			on(t, bothGroups, 2, func(k *kit) {
				k.produce(records)
				var calls callLog
				p := k.run(likeInbox(calls.wrap(k.deciding(new(tryLog), func(r *kgo.Record, try int) error {
					if try == 1 {
						return naming(r, wait)
					}
					return nil
				}))))
				p.awaitRecords(records)
				require.Less(k, len(calls.all()), 8*records)
			})
		})
	}
}

func TestCallsAreFullAgainAfterAPostponement(t *testing.T) {
	for name, tc := range map[string]struct {
		isBatch bool
		sizes   []int
	}{
		"one by one": {sizes: []int{50, 1, 5, 10, 20, 40, 50, 50, 24}},
		"batch":      {isBatch: true, sizes: []int{50, 1, 50, 50, 50, 49}},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.produce(200)
				var calls callLog
				h := calls.wrap(k.deciding(new(tryLog), postponingFirst(time.Second, 1)))
				if !tc.isBatch {
					h = likeInbox(h)
				}
				k.run(h, txnloop.MaxRecords(50))
				k.finished()
				require.Equal(k, tc.sizes, calls.sizes())
			})
		})
	}
}

func TestPostponementShrinksNoCallOfAnotherPartition(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		k.upload(0, 1, nil)
		var calls callLog
		p := k.run(likeInbox(calls.wrap(k.deciding(new(tryLog), postponingFirst(time.Hour, 1)))))
		k.pass(10 * time.Second)
		k.upload(1, 50, nil)
		p.awaitRecords(50)
		require.Equal(k, []int{1, 50}, calls.sizes())
	})
}

// postponingFirst postpones the number 0 a number of times.
func postponingFirst(delay time.Duration, times int) func(*kgo.Record, int) error {
	return func(r *kgo.Record, try int) error {
		if number(r) == 0 && try <= times {
			return naming(r, txnloop.Postpone(delay))
		}
		return nil
	}
}
