package writer_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

func manualFlushing(_ *rig, o *writer.Options) { o.ManualFlushing = true }

func TestProduceSync(t *testing.T) {
	each(t, map[string][]option{"by default": nil, "with manual flushing": {manualFlushing}}, func(t *testing.T, options []option) {
		r := newRig(t, options...)
		r.begin()
		require.Empty(t, r.src.ProduceSync(bg))
		results := r.src.ProduceSync(bg, rec(0, "a"), rec(1, "b"), rec(2, "c"))
		require.NoError(t, results.FirstErr())
		require.Len(t, results, 3)
		require.Zero(t, r.src.Records(), "nothing is buffered when it has returned")
		r.commit()
		require.ErrorIs(t, r.src.ProduceSync(bg, rec(0, "d")).FirstErr(), txnsession.ErrState)
	})
}

// The first error is that of the record to blame, and says which one it is.
func TestProduceSyncNamesTheRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, manualFlushing) // all records are in one batch
		r.brokers.first(1, reply{code: kerr.InvalidRecord.Code, edit: editPartition(func(p *kmsg.ProduceResponseTopicPartition) {
			p.ErrorRecords = []kmsg.ProduceResponseTopicPartitionErrorRecord{{RelativeOffset: 2, ErrorMessage: kmsg.StringPtr("it has no key")}}
		})})
		r.begin()
		results := r.src.ProduceSync(bg, rec(0, "a"), rec(0, "b"), rec(0, "c"), rec(0, "d"))
		require.ErrorIs(t, results.FirstErr(), kerr.InvalidRecord)
		require.ErrorContains(t, results.FirstErr(), "record 3 of 4")
		require.ErrorContains(t, results.FirstErr(), "it has no key")
		require.Equal(t, "c", string(results[0].Record.Value))
		for _, res := range results[1:] {
			require.ErrorContains(t, res.Err, "rejected with the rest")
		}
		r.abort()
	})
}

// If its context is done, the transaction fails, because the caller does not know what
// became of the records.
func TestProduceSyncHonorsItsContext(t *testing.T) {
	each(t, map[string]bool{"sent": true, "unsent": false}, func(t *testing.T, sent bool) {
		r := newRig(t)
		proceed := r.brokers.holdFirst()
		if !sent {
			proceed = r.session.holdMarkers()
		}
		tx := r.begin()
		ctx, cancel := context.WithTimeout(bg, time.Second)
		defer cancel()
		begun := time.Now()
		err := r.src.ProduceSync(ctx, rec(0, "a"), rec(0, "b")).FirstErr()
		require.Equal(t, time.Second, time.Since(begun))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, sent, maybeSent(t, err))
		require.ErrorIs(t, r.session.commit(bg), context.DeadlineExceeded)
		proceed()
		r.abort()
		require.Equal(t, sent, len(tx.failures()) == 2, "the abort says that a Produce may arrive")
	})
}

// The records were rejected, because no transaction was open. When the context is done, the
// transaction that was begun meanwhile continues.
func TestProduceSyncDoesNotFailALaterTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		busy := make(chan struct{})
		r.src.Produce(bg, rec(0, "slow promise"), func(*kgo.Record, error) { <-busy }, true)
		ctx, cancel := context.WithCancel(bg)
		done := make(chan kgo.ProduceResults)
		go func() { done <- r.src.ProduceSync(ctx, rec(0, "rejected")) }()
		synctest.Wait()
		r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		cancel()
		synctest.Wait()
		close(busy)
		require.ErrorIs(t, (<-done).FirstErr(), txnsession.ErrState)
		r.commit()
		p.require(1, nil)
	})
}

// Inside a promise, these calls wait for that promise, and return when their contexts end.
func TestWaitingInsideAPromise(t *testing.T) {
	each(t, map[string]func(ctx context.Context, r *rig) error{
		"ProduceSync": func(ctx context.Context, r *rig) error { return r.src.ProduceSync(ctx, rec(0, "b")).FirstErr() },
		"Flush":       func(ctx context.Context, r *rig) error { return r.src.Flush(ctx) },
		"Close":       func(ctx context.Context, r *rig) error { return r.src.Close(ctx) },
	}, func(t *testing.T, wait func(ctx context.Context, r *rig) error) {
		r := newRig(t)
		r.begin()
		done := make(chan error, 1)
		r.src.Produce(bg, rec(0, "a"), func(*kgo.Record, error) {
			ctx, cancel := context.WithTimeout(bg, time.Second)
			defer cancel()
			done <- wait(ctx, r)
		}, true)
		require.ErrorIs(t, <-done, context.DeadlineExceeded)
		r.abort()
	})
}
