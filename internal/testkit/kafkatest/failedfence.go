package kafkatest

import (
	"bytes"
	"fmt"
	"os"
	"slices"
)

// HasFailedToFence reports whether a coordinator has logged that it bumped a transactional ID to an epoch in memory, and
// then failed to store that abort. Only clusters without TV2 do that, and their retry can bump the epoch again. The result
// is false on a shared cluster, whose logs another process has.
func (c *Cluster) HasFailedToFence(transactionalID string, epoch int16) bool {
	return slices.ContainsFunc(c.nodes, func(n *node) bool {
		logged, err := os.ReadFile(n.log())
		return err == nil && showsFailedFence(logged, transactionalID, epoch)
	})
}

func showsFailedFence(logged []byte, transactionalID string, epoch int16) bool {
	failure := fmt.Appendf(nil, "failed to write an epoch fence transition for producer %s to ", transactionalID)
	bump := fmt.Appendf(nil, "increased to %d but", epoch)
	for line := range bytes.Lines(logged) {
		if bytes.Contains(line, failure) && bytes.Contains(line, bump) {
			return true
		}
	}
	return false
}
