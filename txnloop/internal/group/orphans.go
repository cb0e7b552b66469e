package group

import (
	"context"

	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/txn/markerrepair"
)

// adoptOrphans has the markers repaired that Kafka lost for the last owner of new partitions. Its
// offsets would stay pending forever, and its output would block readers.
func (ms *membership) adoptOrphans(added map[string][]int32) {
	sources.AdoptOrphans(ms.ctx, ms.cfg.Client, markerrepair.Orphans{
		Group: ms.cfg.Group, Offsets: added, Output: ms.cfg.Changelog,
		IDs: func(context.Context) (ids []string, _ error) {
			ms.mu.Lock()
			defer ms.mu.Unlock()
			for topic, indexes := range added {
				for _, i := range indexes {
					key := partitionKey{topic, i}
					if _, isStarting := ms.starting[key]; isStarting || ms.owned.partitions[key] != nil {
						ids = append(ids, ms.transactionalIDsOf(topic, i).Names...)
					}
				}
			}
			return ids, nil
		},
	})
}
