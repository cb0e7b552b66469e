package transport_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func TestLongWaitsAreLoggedRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &testkit.Log{Verbosity: kgo.LogLevelInfo}
		w := transport.NewWaitLog(log, "godot")
		try := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); <-time.After(100 * time.Millisecond) {
				w.Failed(errors.New("not yet"), "who", "us")
			}
		}
		try(4 * time.Second)
		w.Over()
		require.Empty(t, log.Lines(), "a short wait")
		try(59 * time.Second)
		require.Equal(t, []string{"WARN still waiting for godot who=us for=5s err=not yet"}, log.Lines())
		try(2 * time.Minute)
		require.Len(t, log.Lines("WARN"), 3)
		w.Over()
		require.Equal(t, []string{"INFO no longer waiting for godot who=us for=2m59s"}, log.Lines("INFO"))
		w.Over()
		require.Len(t, log.Lines(), 4)
	})
}

// long returns a context for a test that needs at least ten seconds.
func long(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// Long-running retries are logged. They stop if the broker keeps returning
// UNKNOWN_SERVER_ERROR.
func TestLongRetries(t *testing.T) {
	t.Parallel()
	t.Run("unknown server error", func(t *testing.T) {
		t.Parallel()
		log := &testkit.Log{Verbosity: kgo.LogLevelWarn}
		e := start(t, kgo.WithLogger(log))
		never := e.fault(endTxn, faultnet.Answer, code(kerr.UnknownServerError.Code), times(1000))
		r := e.c.Lane().Do(long(t), endCall("stuck"))
		require.ErrorIs(t, r.Err, kerr.UnknownServerError)
		require.ErrorContains(t, r.Err, "returned the same error")
		require.Equal(t, transport.ClassUnknown, r.Class)
		require.True(t, r.NoResponse, "it may have been applied")
		require.GreaterOrEqual(t, never.Hits(), 5)
		require.Len(t, log.Lines("still waiting for", "EndTxn", "stuck", "UNKNOWN_SERVER_ERROR"), 1)
		require.Empty(t, append(log.Lines("DEBUG"), log.Lines("INFO")...), "no line is above the user's level")
	})
	t.Run("unknown server error in a lookup", func(t *testing.T) {
		t.Parallel()
		e := start(t)
		e.fault(findCoord, faultnet.Answer, code(kerr.UnknownServerError.Code), times(1000))
		r := e.c.Lane().Do(long(t), initCall("lost"))
		require.ErrorIs(t, r.Err, kerr.UnknownServerError)
		require.Equal(t, transport.ClassUnknown, r.Class)
		require.False(t, r.Sent)
	})
	t.Run("no coordinator", func(t *testing.T) {
		t.Parallel()
		log := &testkit.Log{Verbosity: kgo.LogLevelInfo}
		e := start(t, kgo.WithLogger(log))
		never := e.fault(findCoord, faultnet.Answer, code(kerr.CoordinatorNotAvailable.Code), times(1000))
		done := make(chan transport.Result, 1)
		go func() { done <- e.c.Lane().Do(long(t), initCall("lost")) }()
		require.Eventually(t, func() bool {
			return len(log.Lines("WARN", "still waiting for a coordinator", "lost", "COORDINATOR_NOT_AVAILABLE")) == 1
		}, time.Minute, 10*time.Millisecond)
		never.Remove()
		require.NoError(t, (<-done).Err)
		require.Len(t, log.Lines("INFO", "no longer waiting for a coordinator", "lost"), 1)
		require.Empty(t, log.Lines("others"), "there are none")
	})
}

func TestLogger(t *testing.T) {
	e := start(t)
	require.NotNil(t, e.c.Logger())
	require.Equal(t, kgo.LogLevelWarn, e.c.Logger().Level(), "the level of what goes to slog.Default")

	log := testkit.Log{Verbosity: kgo.LogLevelDebug}
	c := e.client(kgo.WithLogger(&log))
	require.Equal(t, kgo.LogLevelDebug, c.Logger().Level())
	e.fault(initProducerID, faultnet.CutAfter)
	require.NoError(t, c.Lane().Do(within(t), initCall("id")).Err)
	require.Contains(t, log.Messages(), "retrying request")
}
