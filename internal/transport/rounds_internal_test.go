package transport

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// scriptedRounds has requests that the test answers.
type scriptedRounds struct {
	c       Client
	rounds  rounds[string, int]
	answers chan int
}

func newScriptedRounds() *scriptedRounds { return &scriptedRounds{answers: make(chan int)} }

func (s *scriptedRounds) ask(ctx context.Context, _ string) (int, error) {
	select {
	case n := <-s.answers:
		return n, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// call starts a caller and returns when it waits. Its answer is 0 after an error.
func (s *scriptedRounds) call(ctx context.Context) <-chan int {
	got := make(chan int, 1)
	go func() {
		n, _ := s.rounds.share(ctx, &s.c, "key", s.ask)
		got <- n
	}()
	synctest.Wait()
	return got
}

func TestLaterCallersShareTheNextRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScriptedRounds()
		first, second, third := s.call(t.Context()), s.call(t.Context()), s.call(t.Context())
		s.answers <- 1
		s.answers <- 2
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
		s.answers <- 1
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
		s.answers <- 1
		synctest.Wait()
		s.answers <- 2
		require.Equal(t, []int{1, 2}, []int{<-first, <-last})
	})
}

func TestClosedClientStartsNoRound(t *testing.T) {
	s := newScriptedRounds()
	s.c.closed = true
	_, err := s.rounds.share(t.Context(), &s.c, "key", s.ask)
	require.ErrorIs(t, err, kgo.ErrClientClosed)
}
