package txnsession

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

const (
	// minSurvey is the number of transactions from which a survey saves requests.
	minSurvey = 32
	// surveyDelay is more than the resolution of a start time.
	surveyDelay = 2 * time.Millisecond
	// surveyBound limits the wait for a leader that is down. Its transactions are then checked singly.
	surveyBound = time.Second
)

// survey reports which transactions from before TV2 are open in the partitions of their witnesses,
// with one query of each partition. received is when the committer got them, so all were prepared before then.
// The result has one element for each of txns, or is nil if there are too few for a survey.
//
// A transaction that is still open after surveyDelay has no successor with the same start time. Its
// start time then identifies it, and isPreparedOpen need not list the partition's producers for every batch.
func (c *Committer) survey(ctx context.Context, txns []PreparedTxn, received time.Time) (open []bool) {
	type source struct {
		leader int32
		topic  string
	}
	witnessed := make(map[source]map[int32][]int) // indexes of txns, by partition
	count := 0
	for i, p := range txns {
		w := p.Witness
		if p.TransactionVersion >= 2 || w.Topic == "" {
			continue
		}
		info := c.tc.CachedTopic(w.Topic)
		isCached := info != nil && w.Partition >= 0 && int(w.Partition) < len(info.Partitions)
		if !isCached {
			continue
		}
		at := source{info.Partitions[w.Partition].Leader, w.Topic}
		if witnessed[at] == nil {
			witnessed[at] = make(map[int32][]int)
		}
		witnessed[at][w.Partition] = append(witnessed[at][w.Partition], i)
		count++
	}
	if count < minSurvey {
		return nil
	}
	wait.Sleep(context.Background(), surveyDelay-time.Since(received)) // too short for ctx to matter
	ctx, cancel := context.WithTimeout(ctx, surveyBound)
	defer cancel()
	open = make([]bool, len(txns))
	var sources sync.WaitGroup
	for at, indexes := range witnessed {
		sources.Go(func() {
			for chunk := range slices.Chunk(slices.Collect(maps.Keys(indexes)), transport.MaxDescribedPartitions) {
				found, res := c.tc.OpenProducers(ctx, at.leader, at.topic, chunk...)
				if res.Err != nil {
					return
				}
				for partition, producers := range found {
					starts := make(map[int64]int64, len(producers)) // the first offset of each open transaction, by producer ID
					for _, p := range producers {
						starts[p.ProducerID] = p.CurrentTxnStartOffset
					}
					for _, i := range indexes[partition] {
						start, ok := starts[txns[i].ProducerID]
						open[i] = ok && start <= txns[i].Witness.Offset
					}
				}
			}
		})
	}
	sources.Wait()
	return open
}
