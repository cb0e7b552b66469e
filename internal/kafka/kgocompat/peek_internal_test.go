package kgocompat

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// bystander counts the calls that a user's hook and logger get.
type bystander struct{ calls int }

func (b *bystander) OnNewClient(*kgo.Client)          { b.calls++ }
func (b *bystander) OnClientClosed(*kgo.Client)       { b.calls++ }
func (b *bystander) Log(kgo.LogLevel, string, ...any) { b.calls++ }
func (*bystander) Level() kgo.LogLevel                { return kgo.LogLevelDebug }

// Peek relies on kgo to call OnNewClient in order, and before it starts a goroutine. The bubble fails
// if one remains.
func TestPeekLeavesNoTraceOfItsClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		user := new(bystander)
		hooks, err := Peek[[]kgo.Hook]([]kgo.Opt{kgo.WithHooks(user), kgo.WithLogger(user)}, kgo.WithHooks)
		require.NoError(t, err)
		require.Len(t, hooks, 2)
		require.True(t, isPeeker(hooks[0]))
		require.Same(t, user, hooks[1])
		synctest.Wait()
		require.Zero(t, user.calls)
	})
}
