package transport

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// scriptedRounds lets the test supply each response.
type scriptedRounds struct {
	c         Client
	rounds    rounds[string, int]
	responses chan int
}

func newScriptedRounds() *scriptedRounds { return &scriptedRounds{responses: make(chan int)} }

func (s *scriptedRounds) send(ctx context.Context, _ string) (int, error) {
	select {
	case n := <-s.responses:
		return n, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// call starts a caller and returns once it is waiting. Its result is 0 on error.
func (s *scriptedRounds) call(ctx context.Context) <-chan int {
	got := make(chan int, 1)
	go func() {
		n, _ := s.rounds.share(ctx, &s.c, "key", s.send)
		got <- n
	}()
	synctest.Wait()
	return got
}

func TestLaterCallersShareTheNextRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScriptedRounds()
		first, second, third := s.call(t.Context()), s.call(t.Context()), s.call(t.Context())
		s.responses <- 1
		s.responses <- 2
		require.Equal(t, []int{1, 2, 2}, []int{<-first, <-second, <-third})
		s.c.wg.Wait()
		require.Empty(t, s.rounds.next)
	})
}

func TestSharedRequestEndsWithItsLastCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScriptedRounds()
		ctx, leave := context.WithCancel(t.Context())
		alone, leaves, stays := s.call(ctx), s.call(ctx), s.call(t.Context())
		leave()
		require.Equal(t, []int{0, 0}, []int{<-alone, <-leaves})
		synctest.Wait()
		s.responses <- 1
		require.Equal(t, 1, <-stays)
	})
}

func TestAbandonedRoundIsNotJoined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScriptedRounds()
		ctx, leave := context.WithCancel(t.Context())
		first, leaves := s.call(t.Context()), s.call(ctx)
		leave()
		<-leaves
		last := s.call(t.Context())
		s.responses <- 1
		synctest.Wait()
		s.responses <- 2
		require.Equal(t, []int{1, 2}, []int{<-first, <-last})
	})
}

func TestClosedClientStartsNoRound(t *testing.T) {
	s := newScriptedRounds()
	s.c.closed = true
	_, err := s.rounds.share(t.Context(), &s.c, "key", s.send)
	require.ErrorIs(t, err, kgo.ErrClientClosed)
}
