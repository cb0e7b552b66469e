package writer_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
)

const (
	withinGrace = 1900 * time.Millisecond
	pastGrace   = 2300 * time.Millisecond
	oneCheck    = 150 * time.Millisecond // long enough for the writer to check its records once
)

// holds keep records from being written until release is called.
var holds = map[string]func(r *rig) (release func()){
	"in a batch": func(r *rig) func() { return r.session.holdMarkers() },
	"awaiting metadata": func(r *rig) func() {
		r.cluster.evict("t")
		return func() { r.cluster.set("t", 1, 1, 2, 1) }
	},
	"in an unwritten request": func(r *rig) func() {
		r.brokers.connected = make(chan struct{})
		return func() { close(r.brokers.connected) }
	},
}

// produceAndCancel produces a record with a child of ctx, which it cancels as soon as Produce has returned.
func (r *rig) produceAndCancel(ctx context.Context) *promised {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := &promised{r: r}
	r.src.Produce(ctx, rec(0, "a"), p.promise, true)
	return p
}

func TestCanceledRecordIsCommittedWithinTheGrace(t *testing.T) {
	each(t, holds, func(t *testing.T, hold func(*rig) func()) {
		r := newRig(t)
		time.AfterFunc(withinGrace, hold(r))
		r.begin()
		r.produceAndCancel(bg)
		r.commit()
		require.Equal(t, []string{"a"}, r.brokers.values("t", 0))
	})
}

func TestWhatEndsTheWaitOfACanceledRecord(t *testing.T) {
	type end struct {
		run    func(r *rig) *promised
		within time.Duration
		want   error // nil if it depends on where the record waits
	}
	ends := map[string]end{
		"the end of the grace": {func(r *rig) *promised {
			p := r.produceAndCancel(bg)
			require.ErrorIs(r.t, r.session.commit(bg), context.Canceled)
			return p
		}, pastGrace, context.Canceled},
		"a deadline": {func(r *rig) *promised {
			ctx, cancel := context.WithTimeout(bg, time.Millisecond)
			defer cancel()
			p := &promised{r: r}
			r.src.Produce(ctx, rec(0, "a"), p.promise, true)
			require.ErrorIs(r.t, r.session.commit(bg), context.DeadlineExceeded)
			return p
		}, oneCheck, context.DeadlineExceeded},
		"a deadline after the cancellation": {func(r *rig) *promised {
			ctx, cancel := context.WithTimeout(bg, time.Second)
			defer cancel()
			p := r.produceAndCancel(ctx)
			require.ErrorIs(r.t, r.session.commit(bg), context.Canceled)
			return p
		}, time.Second + oneCheck, context.Canceled},
		"ProduceSync": {func(r *rig) *promised {
			ctx, cancel := context.WithCancel(bg)
			time.AfterFunc(time.Millisecond, cancel)
			own := rec(0, "a")
			own.Context = ctx
			p := &promised{r: r}
			p.promise(r.src.ProduceSync(bg, own).First())
			return p
		}, oneCheck, context.Canceled},
		"Abort": {func(r *rig) *promised { return r.produceAndCancel(bg) }, 0, kgo.ErrAborting},
		"Close": {func(r *rig) *promised {
			p := r.produceAndCancel(bg)
			synctest.Wait()
			require.NoError(r.t, r.src.Close(bg))
			return p
		}, oneCheck, nil},
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			each(t, holds, func(t *testing.T, hold func(*rig) func()) {
				r := newRig(t)
				release := hold(r)
				r.begin()
				begun := time.Now()
				p := end.run(r)
				r.abort()
				require.LessOrEqual(t, time.Since(begun), end.within)
				require.Error(t, p.errs[0])
				if end.want != nil {
					p.require(1, end.want)
				}
				release()
				bubble.Pass(time.Second)
			})
		})
	}
}

// The grace counts from the record's Produce, and neither from its batch's first record nor from the cancellation.
func TestGraceBeginsWithTheRecord(t *testing.T) {
	each(t, holds, func(t *testing.T, hold func(*rig) func()) {
		r := newRig(t)
		release := hold(r)
		r.begin()
		r.produce(0, "older")
		bubble.Pass(pastGrace)
		ctx, cancel := context.WithCancel(bg)
		p := &promised{r: r}
		r.src.Produce(ctx, rec(0, "a"), p.promise, true)
		bubble.Pass(time.Second)
		cancel()
		bubble.Pass(withinGrace - time.Second)
		require.Zero(t, p.len())
		bubble.Pass(pastGrace - withinGrace)
		p.require(1, context.Canceled)
		r.abort()
		release()
		bubble.Pass(time.Second)
	})
}

func TestWaitForMetadataCountsTowardTheGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.session.holdMarkers()
		time.AfterFunc(time.Second, holds["awaiting metadata"](r))
		r.begin()
		p := r.produceAndCancel(bg)
		bubble.Pass(pastGrace)
		p.require(1, context.Canceled)
		r.abort()
	})
}
