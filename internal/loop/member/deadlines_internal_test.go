package member

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

func TestACallLosesLittleOfItsTimeoutToASharedDeadline(t *testing.T) {
	for timeout, mostLost := range map[time.Duration]time.Duration{time.Hour: time.Millisecond, time.Millisecond: time.Microsecond} {
		synctest.Test(t, func(t *testing.T) {
			ds := deadlines{parent: t.Context(), timeout: timeout}
			for range 10 {
				at, _ := ds.acquire().ctx.Deadline()
				require.InDelta(t, timeout, time.Until(at), float64(mostLost))
				time.Sleep(mostLost / 2) // the bubble's clock
			}
		})
	}
}

// newTimedMember returns as much of a member as newCallContexts needs, with a timeout of a minute.
func newTimedMember(t *testing.T) *Member[int] {
	return &Member[int]{
		cfg:       Config[int]{Contexts: &Contexts{Work: t.Context()}, Scheduler: scheduler.Config[int]{CallTimeout: time.Minute}},
		deadlines: deadlines{parent: t.Context(), timeout: time.Minute},
	}
}

func TestCallsThatShareADeadlineAreCanceledSeparately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTimedMember(t)
		undone := m.newCallContexts(false)
		undone.cancel(ErrUndone)
		undone.release()
		slow := m.newCallContexts(false)
		require.Same(t, undone.shared, slow.shared)
		time.Sleep(time.Second) // the bubble's clock
		later := m.newCallContexts(false)

		<-slow.timed.Done()
		require.ErrorIs(t, slow.timed.Err(), context.DeadlineExceeded)
		require.ErrorIs(t, context.Cause(undone.timed), ErrUndone)
		require.NoError(t, later.timed.Err())
	})
}

func TestASharedDeadlineIsFreedWithItsLastCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTimedMember(t)
		first := m.newCallContexts(false)
		time.Sleep(time.Second) // the bubble's clock
		m.newCallContexts(false)
		first.release()
		require.ErrorIs(t, first.shared.ctx.Err(), context.Canceled)
	})
}

func TestJoiningOutlastsTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTimedMember(t).newCallContexts(true)
		<-c.timed.Done()
		require.NotNil(t, c.live)
		require.NoError(t, c.live.Err())
		c.cancel(ErrUndone)
		require.ErrorIs(t, context.Cause(c.live), ErrUndone)
	})
}
