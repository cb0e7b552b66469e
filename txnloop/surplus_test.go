package txnloop_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

// slowRecords is a backlog of quick records, in which a few take a minute.
type slowRecords struct {
	k        *kit
	from, to int64 // the offsets of the slow ones
	began    atomic.Int32
	calls    atomic.Int64
	highest  atomic.Int32 // the highest delivery count
}

const warmUpRecords = 400

// warmLoop returns a loop that locks thousands of records at a time, and is held up by concurrency slow ones.
func warmLoop(k *kit, concurrency, records int) (*slowRecords, *process) {
	s := &slowRecords{k: k, from: warmUpRecords + 5, to: warmUpRecords + 5 + int64(concurrency)}
	p := k.run(txnloop.Each(s.handle), txnloop.Concurrency(concurrency), txnloop.HandlerTimeout(2*time.Minute))
	k.produce(warmUpRecords)
	p.awaitRecords(warmUpRecords)
	k.produce(records)
	k.eventually("the slow records run", func() bool { return int(s.began.Load()) == concurrency })
	return s, p
}

func (s *slowRecords) handle(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	s.calls.Add(1)
	if count := tx.DeliveryCount(r); count > 1 {
		s.highest.Store(count)
	}
	if r.Offset >= s.from && r.Offset < s.to {
		s.began.Add(1)
		select {
		case <-time.After(time.Minute):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return s.k.mirror(ctx, tx, []*kgo.Record{r})
}

// The waiting records are in the running call, in the member's queue and in its consumer.
func TestRecordsBehindASlowOneGoToAnotherMember(t *testing.T) {
	t.Parallel()
	for _, concurrency := range []int{1, 8} {
		t.Run(fmt.Sprint("concurrency ", concurrency), func(t *testing.T) {
			on(t, shareGroups, 1, func(k *kit) {
				const records = 1200
				s, p := warmLoop(k, concurrency, records)
				other := k.run(txnloop.Each(s.handle))
				k.pass(4 * time.Second)
				require.Zero(k, other.Stats().Records)
				k.pass(3 * time.Second)
				require.EqualValues(k, records-5-concurrency, other.Stats().Records)
				k.finished()
				require.EqualValues(k, k.sent, s.calls.Load(), "each record has run once")
				require.EqualValues(k, 2, s.highest.Load())
				require.Empty(k, p.failures)
			})
		})
	}
}

// With so few records waiting, the member has a fetch in flight.
func TestConcurrentLoopDoesNotFetchWhatItHasReleased(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		s, _ := warmLoop(k, 8, 5+8+4)
		other := k.run(txnloop.Each(s.handle))
		k.pass(8 * time.Second)
		require.EqualValues(k, 4, other.Stats().Records)
		k.finished()
	})
}

func TestRecordsBehindASlowOneGoToAMemberThatJoinsLate(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		s, _ := warmLoop(k, 1, 100)
		k.pass(20 * time.Second)
		other := k.run(txnloop.Each(s.handle))
		k.pass(6 * time.Second)
		require.EqualValues(k, 94, other.Stats().Records)
		k.finished()
	})
}

func TestLoneMemberKeepsTheRecordsBehindASlowOne(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		s, _ := warmLoop(k, 1, 1200)
		k.finished()
		require.Zero(k, s.highest.Load())
	})
}

func TestRecordsBehindASlowOneAreNotReleasedIntoTheirLastDeliveries(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.config(map[string]string{"share.delivery.count.limit": "3"})
		s, _ := warmLoop(k, 1, 100)
		k.run(txnloop.Each(s.handle))
		k.finished()
		require.Zero(k, s.highest.Load())
	})
}

func TestEvenWorkReleasesNothing(t *testing.T) {
	t.Parallel()
	for call, records := range map[time.Duration]int{20 * time.Millisecond: 2000, 1900 * time.Millisecond: 60, 10 * time.Second: 15} {
		t.Run(fmt.Sprint(call), func(t *testing.T) {
			serialAndConcurrent(t, []setup{withClaims}, 1, func(k *kit, concurrency txnloop.Opt) {
				k.produce(records)
				a, b := k.process(), k.process()
				highestOfA, highestOfB := a.highestDelivery(), b.highestDelivery()
				a.run(k.source(), oneByOne(k.taking(call)), concurrency)
				b.run(k.source(), oneByOne(k.taking(call)), concurrency)
				k.finished()
				require.EqualValues(k, 1, max(highestOfA.Load(), highestOfB.Load()))
			})
		})
	}
}

func TestOutageReleasesNoWaitingRecord(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		var isDown atomic.Bool
		handle := oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if isDown.Load() {
				k.pass(3 * time.Second)
				return txnloop.Retriable(errors.New("the database does not respond"))
			}
			return k.mirror(ctx, tx, recs)
		})
		a, b := k.process(), k.process()
		highestOfA, highestOfB := a.highestDelivery(), b.highestDelivery()
		a.run(k.source(), handle)
		b.run(k.source(), handle)
		k.produce(warmUpRecords)
		k.finished()
		isDown.Store(true)
		k.produce(300)
		k.pass(time.Minute)
		isDown.Store(false)
		k.finished()
		require.EqualValues(k, 1, max(highestOfA.Load(), highestOfB.Load()))
	})
}
