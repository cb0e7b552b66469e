package sharesink

import (
	"slices"
	"strconv"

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
	slices.SortFunc(recs, member.CompareRecords)
	for len(recs) > 0 {
		first := recs[0]
		var offsets []int64
		for _, rec := range recs {
			if rec.Topic != first.Topic || rec.Partition != first.Partition {
				break
			}
			offsets = append(offsets, rec.Offset)
		}
		recs = recs[len(offsets):]
		r.w.log.Log(kgo.LogLevelError, "sink discards records, because it has no dead-letter topic",
			"worker", r.cfg.Name, "task", r.id, "topic", first.Topic, "partition", first.Partition, "offsets", formatRanges(offsets))
	}
}

// formatRanges writes sorted offsets as in "3,7-9".
func formatRanges(offsets []int64) string {
	var text []byte
	for i, offset := range offsets {
		continuesRange := i > 0 && offsets[i-1] == offset-1
		endsRange := i == len(offsets)-1 || offsets[i+1] != offset+1
		switch {
		case continuesRange && !endsRange:
			continue
		case continuesRange:
			text = append(text, '-')
		case i > 0:
			text = append(text, ',')
		}
		text = strconv.AppendInt(text, offset, 10)
	}
	return string(text)
}
