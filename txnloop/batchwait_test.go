package txnloop_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

// sizes returns the number of records in each call.
func (l *callLog) sizes() (sizes []int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.calls {
		sizes = append(sizes, len(c.numbers))
	}
	return sizes
}

// runWaiting returns a loop that has joined its group, and has had time to fetch n new records.
func (k *kit) runWaiting(n int, h txnloop.Handler, opts ...txnloop.Opt) *process {
	p := k.run(h, append([]txnloop.Opt{txnloop.BatchWait(time.Hour)}, opts...)...)
	k.eventually("the loop is ready", func() bool { return p.Status().Ready })
	k.pass(time.Second)
	k.produce(n)
	k.pass(time.Second)
	return p
}

func TestBatchWaitEndsWithAFullCallOrAfterItsTime(t *testing.T) {
	const wait = 45 * time.Second // longer than a lock and than the transaction timeout
	on(t, embedded, 2, func(k *kit) {
		var log callLog
		p := k.runWaiting(4, log.wrap(k.mirror), txnloop.BatchWait(wait), txnloop.MaxRecords(10), txnloop.CommitEvery(time.Minute), txnloop.HandlerTimeout(time.Second))
		k.pass(10 * time.Second)
		require.Empty(k, log.sizes())
		k.produce(9)
		k.pass(2 * time.Second)
		require.Equal(k, []int{10}, log.sizes())
		require.EqualValues(k, 10, p.Stats().Records, "a finished call does not wait for the next")
		require.Empty(k, k.ids("Ongoing"))
		k.pass(20 * time.Second)
		k.produce(2) // the time of the oldest record counts
		k.pass(wait - 23*time.Second)
		require.Equal(k, []int{10}, log.sizes())
		k.pass(2 * time.Second)
		require.Equal(k, []int{10, 5}, log.sizes())
		k.finished()
		p.requireNoFailure()
	})
}

func TestBatchWaitCollectsSteadyInput(t *testing.T) {
	on(t, bothGroups, 3, func(k *kit) {
		var log callLog
		k.runWaiting(0, log.wrap(k.taking(50*time.Millisecond)), txnloop.MaxRecords(600))
		for range 24 {
			k.produce(50)
			k.pass(200 * time.Millisecond)
		}
		k.pass(time.Second)
		require.Equal(k, []int{600, 600}, log.sizes())
	})
}

func TestStopEndsBatchWait(t *testing.T) {
	on(t, embedded, 2, func(k *kit) {
		var log callLog
		p := k.runWaiting(5, log.wrap(k.mirror))
		began := time.Now()
		require.NoError(k, p.stop())
		require.Less(k, time.Since(began), 3*time.Second)
		require.Equal(k, []int{5}, log.sizes())
		k.finished()
	})
}

func TestRebalanceEndsBatchWait(t *testing.T) {
	on(t, embeddedGroups, 2, func(k *kit) {
		var log callLog
		p := k.runWaiting(6, log.wrap(k.mirror))
		k.run(k.mirror).awaitPartitions(1)
		require.Equal(k, []int{6}, log.sizes())
		require.EqualValues(k, 6, p.Stats().Records)
		k.finished()
	})
}

func TestFullBufferEndsBatchWait(t *testing.T) {
	on(t, bothGroups, 1, func(k *kit) {
		p := k.runWaiting(50, k.mirror, txnloop.MaxBufferedBytes(4<<10))
		require.Greater(k, p.Stats().Records, int64(30))
	})
}

func TestExpiringLockEndsBatchWait(t *testing.T) {
	on(t, []setup{withClaims, withKIP1289}, 1, func(k *kit) {
		k.config(map[string]string{"share.renew.acknowledge.enable": "false"})
		var log callLog
		p := k.runWaiting(3, log.wrap(k.taking(3*time.Second)))
		k.pass(15 * time.Second)
		require.Empty(k, log.sizes())
		k.pass(12 * time.Second)
		require.EqualValues(k, 3, p.Stats().Records)
		require.Equal(k, []int{3}, log.sizes())
	})
}

func TestRetriesDoNotWaitForABatch(t *testing.T) {
	for name, cause := range map[string]error{"failure": errBad, "postponement": txnloop.Postpone(time.Second), "abort": nil} {
		t.Run(name, func(t *testing.T) {
			on(t, embedded, 1, func(k *kit) {
				p := k.runWaiting(2, oneByOne(k.deciding(new(tryLog), func(r *kgo.Record, try int) error {
					if number(r) == 1 && try == 1 {
						return cause
					}
					return nil
				})), txnloop.MaxRecords(3))
				if cause == nil {
					aborted := p.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.TransactionAbortable.Code)
					defer func() { require.Equal(k, 1, aborted.Hits()) }()
				}
				k.produce(1)
				k.pass(5 * time.Second)
				require.EqualValues(k, 3, p.Stats().Records)
				k.produce(1)
				k.pass(5 * time.Second)
				require.EqualValues(k, 3, p.Stats().Records, "new records wait again")
				require.NoError(k, p.stop())
				k.finished()
			})
		})
	}
}

// A share group fetches the records again, and they still do not fill a call.
func TestAbortedBatchDoesNotWaitAgain(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		p := k.runWaiting(3, k.mirror, txnloop.BatchWait(10*time.Second))
		aborted := p.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.TransactionAbortable.Code)
		k.pass(12 * time.Second)
		require.Equal(k, 1, aborted.Hits())
		require.EqualValues(k, 3, p.Stats().Records)
	})
}

func TestPauseOutlastsBatchWait(t *testing.T) {
	on(t, bothGroups, 1, func(k *kit) {
		var log callLog
		p := k.runWaiting(3, log.wrap(k.mirror), txnloop.BatchWait(5*time.Second))
		p.Pause()
		k.pass(6 * time.Second)
		require.Empty(k, log.sizes())
		p.Resume()
		if k.share { // the pause has released the records, so their wait begins again
			k.pass(5 * time.Second)
		}
		k.pass(time.Second)
		require.Equal(k, []int{3}, log.sizes())

		k.produce(1)
		k.pass(2 * time.Second)
		p.Pause()
		require.NoError(k, p.stop())
		require.Equal(k, []int{3}, log.sizes(), "a paused loop calls nothing at its stop")
	})
}

func TestSlowShareMemberWaitsForNoMoreThanItCanRun(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		var once sync.Once
		p := k.runWaiting(20, oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			once.Do(func() { k.produce(10) })
			return k.taking(500*time.Millisecond)(ctx, tx, recs)
		}), txnloop.MaxRecords(20))
		k.pass(20 * time.Second)
		require.Greater(k, p.Stats().Records, int64(25))
	})
}

func TestNewRejectsInvalidBatchWait(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		_, err := txnloop.New(k.nc, k.source(), k.mirror, txnloop.BatchWait(time.Second), txnloop.Concurrency(2))
		require.ErrorContains(k, err, "BatchWait cannot be combined with Concurrency")
		_, err = txnloop.New(k.nc, k.source(), k.mirror, txnloop.BatchWait(-1))
		require.ErrorContains(k, err, "BatchWait is -1ns")
		_, err = txnloop.New(k.nc, k.source(), k.mirror, txnloop.BatchWait(0), txnloop.Concurrency(2))
		require.NoError(k, err)
	})
}
