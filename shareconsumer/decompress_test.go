package shareconsumer_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
)

const decompressionLimit = 100_000

// The last step is the advice of "Batches above the decompression limit" in docs/reference/share-groups.md.
func TestBatchAboveTheDecompressionLimitStaysUnfinished(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string][]shareconsumer.Opt{
		"by default":              nil,
		"with kgo's decompressor": {shareconsumer.WithDecompressor(kgo.DefaultDecompressor())},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				below, above := strings.Repeat("x", decompressionLimit-100), strings.Repeat("x", decompressionLimit+1)
				k.write(below)
				k.write(above)
				k.write("behind")
				unlimited, log := k.nc, new(testkit.Log)
				k.nc = k.Client(kgo.MaxDecompressBatchBytes(decompressionLimit), kgo.WithLogger(log))
				sent := k.acksSent()
				c := k.consumer(opts...)
				b, err := c.Poll(k.Ctx(), 10)
				require.NoError(k, err)
				require.Len(k, b.Records, 2)
				require.Len(k, b.Errs, 1)
				require.ErrorIs(k, b.Errs[0], kgo.ErrMaxDecompress)
				require.NotErrorIs(k, b.Errs[0], kerr.CorruptMessage)
				require.ErrorContains(k, b.Errs[0], "offsets 1 to 1")
				require.Equal(k, 1, log.Count("a batch exceeds the decompression limit"))
				require.Zero(k, log.Count(saysUnreadable))
				c.MarkAcks(kgo.AckAccept, b.Records...)
				require.NoError(k, c.Close(k.Ctx()))
				require.NotContains(k, sent(), int64(1))

				k.nc = unlimited
				require.EqualValues(k, 1, k.poll(k.consumer(), 1)[0].Offset)
			})
		})
	}
}
