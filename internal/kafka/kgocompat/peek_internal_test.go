package kgocompat

import (
	"slices"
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

// kgo removes a repeated codec in place, which shows its write without the race detector.
func TestInspectDoesNotWriteToTheCodecs(t *testing.T) {
	want := []kgo.CompressionCodec{kgo.ZstdCompression(), kgo.ZstdCompression(), kgo.Lz4Compression()}
	given := slices.Clone(want)
	got, err := Peek[[]kgo.CompressionCodec]([]kgo.Opt{kgo.ProducerBatchCompression(given...)}, kgo.ProducerBatchCompression)
	require.NoError(t, err)
	require.Equal(t, want, given)
	require.Equal(t, want, got)
}
