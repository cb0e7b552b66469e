package producer

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

func mustRead(t *testing.T, opts ...kgo.ProducerOpt) *settings {
	t.Helper()
	set, err := readOptions(opts)
	require.NoError(t, err)
	return set
}

func TestSameOptionsAreReadOnce(t *testing.T) {
	calls := 0
	counted := kgo.ProducerBatchMaxBytesFn(func(string) int32 { calls++; return 1000 })
	require.NoError(t, kgo.ValidateOpts(counted))
	oneClient := calls
	for _, topic := range []string{"a", "b"} {
		calls = 0
		opt := kgo.DefaultProduceTopic(topic)
		for range 3 {
			require.Equal(t, topic, mustRead(t, counted, opt).source.Topic)
			require.Empty(t, mustRead(t).source.Topic)
		}
		require.Equal(t, oneClient, calls)
	}
}

func TestWrappedOptionsAreReadEachTime(t *testing.T) {
	wrapped := &struct{ kgo.ProducerOpt }{kgo.MaxProduceRequestsInflightPerBroker(1)}
	require.Equal(t, 1, mustRead(t, wrapped).writer.MaxInflight)
	wrapped.ProducerOpt = kgo.DisableIdempotentWrite()
	_, err := readOptions([]kgo.ProducerOpt{wrapped})
	require.ErrorContains(t, err, "DisableIdempotentWrite")
}

func TestSameCodecsShareACompressor(t *testing.T) {
	zstd := func(level int) kgo.Compressor {
		return mustRead(t, kgo.ProducerBatchCompression(kgo.ZstdCompression().WithLevel(level))).writer.Compressor
	}
	first := zstd(1)
	require.NotSame(t, first, zstd(2))
	require.Same(t, first, zstd(1))
}
