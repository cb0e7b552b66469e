package shareconsumer

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBufferThatNeverEmptiesKeepsItsSizeAndOrder(t *testing.T) {
	t.Parallel()
	const buffered, polled = 300, 100
	_, held := holding(t, buffered)
	var b recordBuffer
	for _, r := range held {
		b.push(r)
	}
	for round := range 100 {
		var batch []*lockedRecord
		for range polled {
			batch = append(batch, b.pop())
		}
		first := round * polled % buffered
		for i, r := range batch {
			require.Same(t, held[first+i], r)
			b.push(r)
		}
	}
	require.Equal(t, buffered, b.len())
	require.LessOrEqual(t, cap(b.recs), 4*buffered)
}
