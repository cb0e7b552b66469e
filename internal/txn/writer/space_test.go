package writer_test

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

func maxBuffered(records int64) option {
	return func(_ *rig, o *writer.Options) { o.MaxBufferedRecords = records }
}

func maxBytes(n int64) option { return func(_ *rig, o *writer.Options) { o.MaxBufferedBytes = n } }

// holdAll delays all responses until release is called.
func (r *rig) holdAll() (release func()) {
	hold := make(chan struct{})
	r.brokers.first(1<<30, reply{append: true, wait: hold})
	return func() { close(hold) }
}

func TestProduceWaitsForSpace(t *testing.T) {
	type end struct {
		do    func(r *rig, release, cancel func())
		err   string
		state txnsession.State
	}
	each(t, map[string]end{
		"until a response makes room": {func(_ *rig, release, _ func()) { release() }, "", txnsession.StateInTransaction},
		"until its context is done":   {func(_ *rig, _, cancel func()) { cancel() }, context.Canceled.Error(), txnsession.StateAbortableError},
		"until the transaction aborts": {
			func(r *rig, _, _ func()) { go func() { _ = r.session.abort(bg) }() },
			kgo.ErrAborting.Error(), txnsession.StateInTransaction,
		},
		"until another record fails": {
			func(r *rig, _, _ func()) { r.src.Produce(bg, &kgo.Record{}, nil, true) },
			"no topic", txnsession.StateAbortableError,
		},
	}, func(t *testing.T, end end) {
		r := newRig(t, maxBuffered(2))
		release := r.holdAll()
		r.begin()
		r.produce(0, "a", "b")
		ctx, cancel := context.WithCancel(bg)
		defer cancel()
		p := &promised{r: r}
		var returned atomic.Bool
		go func() {
			r.src.Produce(ctx, rec(0, "c"), p.promise, true)
			returned.Store(true)
		}()
		bubble.Pass(time.Minute)
		require.False(t, returned.Load())
		require.EqualValues(t, 3, r.src.Records())
		require.EqualValues(t, 3, r.src.Bytes())
		end.do(r, release, cancel)
		synctest.Wait()
		require.True(t, returned.Load())
		require.Equal(t, end.state, r.session.State(), "the record belongs to the transaction")
		if end.err == "" {
			r.commit()
			p.require(1, nil)
			require.Equal(t, []string{"a", "b", "c"}, r.brokers.values("t", 0))
			return
		}
		require.Len(t, p.errs, 1)
		require.ErrorContains(t, p.errs[0], end.err)
		release()
		synctest.Wait()
	})
}

func TestTryProduceDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, maxBuffered(1))
		release := r.holdAll()
		r.begin()
		r.produce(0, "a")
		rejected := &promised{r: r}
		r.src.Produce(bg, rec(0, "b"), rejected.promise, false)
		synctest.Wait()
		rejected.require(1, kgo.ErrMaxBuffered)
		release()
		r.commit() // the rejection has not failed the transaction
		require.Equal(t, []string{"a"}, r.brokers.values("t", 0))
	})
}

// If there are too many promises to run, TryProduce waits for 50 ms at most.
func TestTryProduceHardlyWaitsForSlowPromises(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, maxBuffered(100))
		r.begin()
		p := &promised{r: r}
		slow := func(rec *kgo.Record, err error) {
			time.Sleep(10 * time.Millisecond) // the bubble's clock
			p.promise(rec, err)
		}
		for i := range 100 {
			r.src.Produce(bg, rec(0, strconv.Itoa(i)), slow, true)
		}
		synctest.Wait() // all have completed, and the first promises run
		begun := time.Now()
		r.src.Produce(bg, rec(0, "rejected"), slow, false)
		require.LessOrEqual(t, time.Since(begun), 50*time.Millisecond)
		r.commit()
		require.Len(t, p.errs, 101)
		require.ErrorIs(t, p.errs[100], kgo.ErrMaxBuffered)
	})
}

func TestMaxBufferedBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, maxBytes(10))
		release := r.holdAll()
		r.begin()
		p, rejected := r.produce(0, "0123456"), &promised{r: r}
		r.src.Produce(bg, rec(0, "0123"), rejected.promise, false)
		synctest.Wait()
		rejected.require(1, kgo.ErrMaxBuffered)
		r.src.Produce(bg, rec(0, "012"), p.promise, false)
		release()
		r.commit()
		p.require(2, nil)

		r.begin()
		r.src.Produce(bg, rec(0, "0123456789a"), rejected.promise, false)
		synctest.Wait()
		var tooLarge *writer.TooLargeError
		require.ErrorAs(t, rejected.errs[1], &tooLarge)
		require.EqualValues(t, 10, tooLarge.Limit)
		require.EqualValues(t, 11, tooLarge.Size)
		require.ErrorContains(t, tooLarge, "kgo.MaxBufferedBytes allows 10")
		require.ErrorIs(t, r.session.commit(bg), kerr.MessageTooLarge)
	})
}

// Calls that wait for space are served in their order, and a commit waits for them.
func TestWaitingRecordsKeepTheirOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, maxBuffered(1))
		release := r.holdAll()
		r.begin()
		p := r.produce(0, "0")
		for _, v := range []string{"1", "2", "3", "4"} {
			go p.produce(0, v)
			synctest.Wait()
		}
		release()
		r.commit()
		require.Equal(t, []string{"0", "1", "2", "3", "4"}, r.brokers.values("t", 0))
	})
}

// A record does not overtake a waiting one, although there is space for it.
func TestSmallRecordsDoNotOvertakeLargeOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, maxBytes(10))
		release := r.holdAll()
		r.begin()
		r.produce(0, "0123456")
		ctx, cancel := context.WithCancel(bg)
		large := &promised{r: r}
		go r.src.Produce(ctx, rec(0, "large"), large.promise, true)
		synctest.Wait()
		var returned atomic.Bool
		go func() {
			r.produce(0, "s")
			returned.Store(true)
		}()
		synctest.Wait()
		require.False(t, returned.Load())
		cancel()
		synctest.Wait()
		large.require(1, context.Canceled)
		require.True(t, returned.Load(), "rejected, since the transaction has failed")
		release()
		r.abort()
	})
}

// Produce inside a promise does not wait for that promise, however full the buffer is.
func TestProduceInsideAPromise(t *testing.T) {
	each(t, map[string]int64{"one record fits": 1, "three fit": 3}, func(t *testing.T, limit int64) {
		r := newRig(t, maxBuffered(limit))
		r.begin()
		p := &promised{r: r}
		for range 50 {
			r.src.Produce(bg, rec(0, "outer"), func(rc *kgo.Record, err error) {
				p.promise(rc, err)
				p.produce(1, "inner")
				p.produce(2, "inner")
			}, true)
		}
		require.NoError(t, r.src.Flush(bg))
		p.require(150, nil)
		r.commit()
	})
}

// Slow promises hold up calls of Produce, whether their records are taken or rejected:
// otherwise completed records would accumulate without bound.
func TestSlowPromisesHoldUpProduce(t *testing.T) {
	each(t, map[string]bool{"in a transaction": true, "outside one": false}, func(t *testing.T, inTransaction bool) {
		r := newRig(t, maxBuffered(10))
		if inTransaction {
			r.begin()
		}
		var produced, finished atomic.Int64
		most := int64(0)
		for range 20 {
			go func() {
				for range 10 {
					r.src.Produce(bg, rec(0, "v"), func(_ *kgo.Record, err error) {
						if inTransaction != (err == nil) {
							t.Error(err)
						}
						time.Sleep(10 * time.Millisecond) // the bubble's clock
						most = max(most, produced.Load()-finished.Add(1))
					}, true)
					produced.Add(1)
				}
			}()
		}
		bubble.Pass(time.Minute)
		require.EqualValues(t, 200, produced.Load())
		require.EqualValues(t, 200, finished.Load())
		require.LessOrEqual(t, most, int64(30))
		if inTransaction {
			r.commit()
		}
	})
}

// A call inside a promise does not wait for it when it is rejected, either.
func TestRejectionInsideAPromise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, maxBuffered(1))
		inner := 0
		for range 5 {
			r.src.Produce(bg, rec(0, "v"), func(*kgo.Record, error) {
				for range 5 {
					r.src.Produce(bg, rec(0, "v"), func(*kgo.Record, error) { inner++ }, true)
				}
			}, true)
		}
		require.NoError(t, r.src.Flush(bg))
		require.Equal(t, 25, inner)
	})
}

// With manual flushing nothing is sent before Flush, and a full buffer rejects records.
func TestManualFlushing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, smallBatches, maxBuffered(100), func(_ *rig, o *writer.Options) { o.ManualFlushing = true })
		r.begin()
		p := r.produce(0, numbered("v", 100)...)
		bubble.Pass(time.Minute)
		require.Empty(t, r.brokers.sent())
		rejected := r.produce(0, "one more")
		synctest.Wait()
		rejected.require(1, kgo.ErrMaxBuffered)
		require.NoError(t, r.src.Flush(bg))
		p.require(100, nil)
		p.produce(0, "w")
		bubble.Pass(time.Minute)
		p.require(100, nil)
		r.commit()
		p.require(101, nil)
	})
}
