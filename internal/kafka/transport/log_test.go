package transport_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// lineLog records whole lines. Like kgo.BasicLogger it does not check the level itself.
type lineLog struct {
	level kgo.LogLevel
	mu    sync.Mutex
	lines []string
}

func (l *lineLog) Level() kgo.LogLevel { return l.level }
func (l *lineLog) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, fmt.Sprintln(append([]any{level, msg}, keyvals...)...))
}

// having returns the lines that contain all words.
func (l *lineLog) having(words ...string) (lines []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
next:
	for _, line := range l.lines {
		for _, w := range words {
			if !strings.Contains(line, w) {
				continue next
			}
		}
		lines = append(lines, line)
	}
	return lines
}

func TestLongWaitsAreLoggedRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &lineLog{level: kgo.LogLevelInfo}
		w := transport.NewWaitLog(log, "godot")
		try := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); <-time.After(100 * time.Millisecond) {
				w.Failed(errors.New("not yet"), "who", "us")
			}
		}
		try(4 * time.Second)
		w.Over()
		require.Empty(t, log.lines, "a short wait")
		try(59 * time.Second)
		require.Equal(t, []string{"WARN still waiting for godot who us for 5s err not yet\n"}, log.lines)
		try(2 * time.Minute)
		require.Len(t, log.having("WARN"), 3)
		w.Over()
		require.Equal(t, []string{"INFO no longer waiting for godot who us for 2m59s\n"}, log.having("INFO"))
		w.Over()
		require.Len(t, log.lines, 4)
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
		log := &lineLog{level: kgo.LogLevelWarn}
		e := start(t, kgo.WithLogger(log))
		never := e.fault(endTxn, faultnet.Answer, code(kerr.UnknownServerError.Code), times(1000))
		r := e.c.Lane().Do(long(t), endCall("stuck"))
		require.ErrorIs(t, r.Err, kerr.UnknownServerError)
		require.ErrorContains(t, r.Err, "returned the same error")
		require.Equal(t, transport.ClassUnknown, r.Class)
		require.True(t, r.NoResponse, "it may have been applied")
		require.GreaterOrEqual(t, never.Hits(), 5)
		require.Len(t, log.having("still waiting for", "EndTxn", "stuck", "UNKNOWN_SERVER_ERROR"), 1)
		require.Empty(t, append(log.having("DEBUG"), log.having("INFO")...), "no line is above the user's level")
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
		log := &lineLog{level: kgo.LogLevelInfo}
		e := start(t, kgo.WithLogger(log))
		never := e.fault(findCoord, faultnet.Answer, code(kerr.CoordinatorNotAvailable.Code), times(1000))
		done := make(chan transport.Result, 1)
		go func() { done <- e.c.Lane().Do(long(t), initCall("lost")) }()
		require.Eventually(t, func() bool {
			return len(log.having("WARN", "still waiting for a coordinator", "lost", "COORDINATOR_NOT_AVAILABLE")) == 1
		}, time.Minute, 10*time.Millisecond)
		never.Remove()
		require.NoError(t, (<-done).Err)
		require.Len(t, log.having("INFO", "no longer waiting for a coordinator", "lost"), 1)
		require.Empty(t, log.having("others"), "there are none")
	})
}

// logRecorder records messages.
type logRecorder struct {
	mu   sync.Mutex
	msgs []string
}

func (l *logRecorder) Level() kgo.LogLevel { return kgo.LogLevelDebug }
func (l *logRecorder) Log(_ kgo.LogLevel, msg string, _ ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.msgs = append(l.msgs, msg)
}

func (l *logRecorder) has(msg string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.msgs, msg)
}

func TestLogger(t *testing.T) {
	e := start(t)
	require.NotNil(t, e.c.Logger())
	require.Equal(t, kgo.LogLevelWarn, e.c.Logger().Level(), "the level of what goes to slog.Default")

	var log logRecorder
	c := e.client(kgo.WithLogger(&log))
	require.Equal(t, kgo.LogLevelDebug, c.Logger().Level())
	e.fault(initProducerID, faultnet.CutAfter)
	require.NoError(t, c.Lane().Do(within(t), initCall("id")).Err)
	require.True(t, log.has("retrying request"))
}
