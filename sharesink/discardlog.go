package sharesink

import (
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
)

// logDiscards logs the offset of every record that is rejected without a dead letter, since nothing else
// leads back to it. It precedes the rejection, or a crash in between would leave no trace.
func (r *runner) logDiscards(rejected []rejection) {
	if len(rejected) == 0 || r.cfg.DeadLetterTopic != "" {
		return
	}
	recs := r.source.AsRead(member.RecordsOf(rejected))
	for _, p := range member.OffsetsByPartition(recs) {
		r.w.log.Log(kgo.LogLevelError, "sink discards records, because it has no dead-letter topic",
			"worker", r.cfg.Name, "task", r.id, "topic", p.Topic, "partition", p.Partition, "offsets", p.Ranges())
	}
}
