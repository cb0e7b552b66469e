package txnsession_test

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A metrics scrape calls Stats at any time. The race detector fails this test if that is unsafe.
func TestPoolStatsDuringUse(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		const size = 2
		p := k.pool(size)
		var running sync.WaitGroup
		for range 4 * size {
			running.Go(func() { assert.NoError(t, p.Do(k.Ctx(), k.producing("a"))) })
			running.Go(func() { assert.LessOrEqual(t, p.Stats().Acquired, size) })
		}
		running.Wait()
		require.Zero(t, p.Stats().Acquired)
	})
}
