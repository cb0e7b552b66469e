package txnloop_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

// slowlyFailing takes a quarter of a second for each failure, so 40 failing records wait ten seconds for each other.
func (k *kit) slowlyFailing(fails func(n int) bool) txnloop.Handler {
	return oneByOne(k.failing(func(n int) bool {
		if !fails(n) {
			return false
		}
		k.pass(250 * time.Millisecond)
		return true
	}))
}

func TestClocksOfAShareGroupsBadRecordsRunSideBySide(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		const bad = 40
		k.produce(4 * bad)
		p := k.run(k.slowlyFailing(func(n int) bool { return n%4 == 0 }), txnloop.DeadLetters(k.letters))
		k.pass(4 * time.Minute)
		require.EqualValues(k, bad, p.Stats().DeadLetters)
		require.Empty(k, p.said("Reject avoids the wait"))
	})
}

// Each record waits longer than RetryFor for its retries, while others succeed.
func TestWaitBehindOtherRetriesDoesNotReplaceAttempts(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		const flaky = 40
		var tries [flaky]atomic.Int32
		k.produce(flaky)
		fails := func(n int) bool { return n < flaky && tries[n].Add(1) <= 7 }
		k.run(k.slowlyFailing(fails), txnloop.DeadLetters(k.letters), txnloop.RetryFor(10*time.Second))
		for range 100 {
			k.produce(1)
			k.pass(time.Second)
		}
		k.finished()
	})
}

func TestConsumerGroupLogsOnceThatRejectAvoidsTheWait(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(10)
		p := k.run(k.failing(oneOf(2, 5)), txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(5*time.Second))
		k.finished(2, 5)
		require.Len(k, p.said("Reject avoids the wait"), 1)
	})
}

// Record 1 has failed often when the output behind the gap at record 0 fills the buffer. It then cannot run for a minute.
func TestTimeParkedDoesNotCountHoweverOftenARecordFails(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(3)
		until := time.Now().Add(80 * time.Second)
		k.run(oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			switch n := number(recs[0]); {
			case n == 0 && time.Now().Before(until):
				return txnloop.Retriable(errBad)
			case n == 1 && time.Now().Before(until.Add(5*time.Second)):
				return errBad
			}
			tx.Produce(ctx, &kgo.Record{Topic: k.out, Key: make([]byte, 4<<10), Value: recs[0].Value}, nil)
			return nil
		}), txnloop.Concurrency(8), txnloop.MaxBufferedBytes(1<<20), txnloop.DeadLetters(k.letters), txnloop.RetryFor(40*time.Second))
		for range 15 {
			k.pass(time.Second)
			k.produce(1)
		}
		k.produce(200)
		k.pass(80 * time.Second)
		k.finished()
	})
}

// The good records are behind more failing ones than a member normally locks.
func TestShareLoopGetsPastAThousandBadRecordsInARow(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		for range 150 {
			k.produce(20) // a broker locks a whole batch even beyond its window
		}
		var bad []int
		for n := 100; n < 1100; n++ {
			bad = append(bad, n)
		}
		k.run(k.failing(oneOf(bad...)), txnloop.DeadLetters(k.letters))
		k.pass(25 * time.Minute)
		k.finished(bad...)
	})
}
