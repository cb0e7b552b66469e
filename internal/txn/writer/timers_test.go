package writer_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

// delay keeps records from being written for a minute or longer.
type delay struct {
	begin     func(r *rig)
	maybeSent bool // a broker may have them
}

var delays = map[string]delay{
	"markers being written":   {func(r *rig) { time.AfterFunc(time.Minute, r.session.holdMarkers()) }, false},
	"unknown topic":           {func(r *rig) { r.cluster.remove("t") }, false},
	"no leader":               {func(r *rig) { r.cluster.set("t", 1, -1, -1, -1) }, false},
	"broker rejects":          {func(r *rig) { r.brokers.first(1000, reply{code: kerr.NotEnoughReplicas.Code}) }, false},
	"last transaction ends":   {func(r *rig) { r.brokers.first(1<<20, reply{code: kerr.ConcurrentTransactions.Code}) }, false},
	"broker does not respond": {func(r *rig) { r.brokers.delay = time.Minute }, true},
	"responses are lost":      {func(r *rig) { r.brokers.first(100, reply{err: errReset}) }, true},
	"connections fail":        {func(r *rig) { r.brokers.first(1000, reply{err: errReset, unsent: true}) }, false},
	"connections hang": {func(r *rig) {
		r.brokers.connected = make(chan struct{})
		time.AfterFunc(time.Minute, func() { close(r.brokers.connected) })
	}, false},
}

// When a record's context is done, the record is dropped, unless a broker may have it.
func TestContextOfARecordIsCanceled(t *testing.T) {
	own := errors.New("the caller's own reason")
	for name, inRecord := range map[string]bool{"context of Produce": false, "context in the record": true} {
		t.Run(name, func(t *testing.T) {
			each(t, delays, func(t *testing.T, delay delay) {
				r := newRig(t, unknownRetries(-1))
				delay.begin(r)
				r.begin()
				p, rc := &promised{r: r}, rec(0, "a")
				ctx, cancel := context.WithCancelCause(bg)
				if inRecord {
					rc.Context = ctx
					r.src.Produce(bg, rc, p.promise, true)
				} else {
					r.src.Produce(ctx, rc, p.promise, true)
				}
				require.Equal(t, ctx, rc.Context)
				bubble.Pass(time.Second)
				cancel(own)
				bubble.Pass(pastGrace - time.Second)
				if delay.maybeSent {
					r.commit()
					p.require(1, nil)
					return
				}
				p.require(1, own)
				p.require(1, context.Canceled)
				require.ErrorIs(t, r.session.commit(bg), own)
				r.abort()
				bubble.Pass(2 * time.Minute) // until the delay is over
			})
		})
	}
}

// The contexts of all records in a batch count, not only the first one's.
func TestContextOfALaterRecordIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.session.holdMarkers()
		r.begin()
		p := &promised{r: r}
		first, cancelFirst := context.WithCancel(bg)
		defer cancelFirst()
		second, cancelSecond := context.WithCancel(bg)
		for _, ctx := range []context.Context{first, second, first} {
			r.src.Produce(ctx, rec(0, "v"), p.promise, true)
		}
		cancelSecond()
		bubble.Pass(pastGrace)
		p.require(3, context.Canceled)
		r.abort()
	})
}

func TestProduceWithACanceledContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.begin()
		ctx, cancel := context.WithCancel(bg)
		cancel()
		r.src.Produce(ctx, rec(0, "a"), nil, true)
		require.ErrorIs(t, r.session.commit(bg), context.Canceled)
		require.Empty(t, r.brokers.sent())
		r.abort()
	})
}

// RecordDeliveryTimeout limits every delay, and the error says whether a broker may have
// the record.
func TestRecordDeliveryTimeout(t *testing.T) {
	each(t, delays, func(t *testing.T, delay delay) {
		r := newRig(t, unknownRetries(-1), func(_ *rig, o *writer.Options) { o.RecordTimeout = 2 * time.Second })
		delay.begin(r)
		tx := r.begin()
		begun := time.Now()
		p := r.produce(0, "a")
		require.ErrorIs(t, r.session.commit(bg), kgo.ErrRecordTimeout)
		require.Less(t, time.Since(begun), 2500*time.Millisecond)
		p.require(1, kgo.ErrRecordTimeout)
		require.Equal(t, delay.maybeSent, maybeSent(t, tx.failures()[0]))
		r.abort()
		bubble.Pass(2 * time.Minute) // the late responses
		require.Equal(t, 1, p.len())
	})
}

const linger = 50 * time.Millisecond

func lingering(_ *rig, o *writer.Options) { o.Linger = linger }

// A batch that is not full waits for ProducerLinger, unless somebody waits for it.
func TestLinger(t *testing.T) {
	type end struct {
		do   func(r *rig, p *promised)
		wait time.Duration
	}
	each(t, map[string]end{
		"nothing happens": {func(*rig, *promised) {}, linger},
		"Flush":           {func(r *rig, _ *promised) { go func() { _ = r.src.Flush(bg) }() }, 0},
		"ProduceSync":     {func(r *rig, _ *promised) { go r.src.ProduceSync(bg, rec(0, "s")) }, 0},
		"a full batch":    {func(_ *rig, p *promised) { big := string(make([]byte, 999_900)); p.produce(0, big, big) }, 0},
		"a full buffer":   {func(_ *rig, p *promised) { p.produce(0, numbered("v", 10)...) }, 0},
	}, func(t *testing.T, end end) {
		r := newRig(t, lingering, maxBuffered(10))
		r.begin()
		begun := time.Now()
		var responded time.Time
		r.src.Produce(bg, rec(0, "a"), func(*kgo.Record, error) { responded = time.Now() }, true)
		end.do(r, &promised{r: r})
		bubble.Pass(time.Second)
		require.Equal(t, end.wait, responded.Sub(begun))
		r.commit()
	})
}

// The first batch that is sent takes those of other partitions of its broker along.
func TestLingerEndsForAllPartitionsOfABroker(t *testing.T) {
	each(t, map[string]bool{"one has lingered": false, "one is full": true}, func(t *testing.T, full bool) {
		r := newRig(t, lingering, smallBatches)
		r.begin()
		p := r.produce(0, "a")
		bubble.Pass(30 * time.Millisecond)
		p.produce(2, "b")
		r.produce(1, "at another broker")
		synctest.Wait()
		if full {
			r.produce(0, string(make([]byte, 438))) // fits, but not with "a"
		} else {
			bubble.Pass(25 * time.Millisecond)
		}
		synctest.Wait()
		require.Len(t, r.brokers.sent(), 1)
		require.Len(t, r.brokers.sent()[0].batches, 2)
		p.require(2, nil)
		bubble.Pass(60 * time.Millisecond)
		require.Zero(t, r.src.Records(), "the others have lingered, too")
		r.commit()
	})
}

// A batch has lingered while the session was adding its partition to the transaction. It
// is sent right after that.
func TestLingerEndsBeforeThePartitionIsAdded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, lingering)
		writeMarkers := r.session.holdMarkers()
		r.begin()
		p := r.produce(0, "v")
		bubble.Pass(time.Second)
		writeMarkers()
		synctest.Wait()
		p.require(1, nil)
		r.commit()
	})
}

// The linger of one batch ends while the sinks look for those whose linger has ended. The
// timer is set for it, too.
func TestLingerEndsDuringTheSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, lingering)
		r.session.version = 0
		r.cluster.set("t", 1, 1, 2, 3)
		var slow atomic.Int32 // calls to the session that take a millisecond
		r.session.onState = func() {
			if slow.Add(-1) >= 0 {
				time.Sleep(time.Millisecond) // the bubble's clock
			}
		}
		r.begin()
		p := r.produce(0, "a")
		bubble.Pass(2500 * time.Microsecond)
		p.produce(1, "b").produce(2, "c")
		synctest.Wait()
		r.session.closeGate() // from now on, each sink reads the session's state first
		slow.Store(3)
		bubble.Pass(time.Second)
		require.Negative(t, slow.Load())
		p.require(3, nil)
		r.commit()
	})
}
