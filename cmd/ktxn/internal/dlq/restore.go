package dlq

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/replaytag"
)

// Route is where a replayed record goes. Without a Group, it is for all groups.
type Route struct {
	Topic     string
	Partition int32
	Group     string
}

// Restore returns the record that became a dead letter. Unless it keeps its timestamp, the producer sets
// the current time, and a header has the original.
func (l Letter) Restore(to Route, keepTimestamp bool) *kgo.Record {
	r := &kgo.Record{Topic: to.Topic, Partition: to.Partition, Key: l.SourceKey(), Value: l.Value}
	r.Headers = slices.DeleteFunc(slices.Clone(l.Headers), func(h kgo.RecordHeader) bool {
		return h.Key == timestampHeader || h.Key == replaytag.Header || h.Key == replaytag.GroupHeader ||
			slices.ContainsFunc(l.format.prefixes, func(prefix string) bool { return strings.HasPrefix(h.Key, prefix) })
	})
	if millis := l.SourceMillis(); keepTimestamp {
		r.Timestamp = time.UnixMilli(millis)
	} else {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: timestampHeader, Value: strconv.AppendInt(nil, millis, 10)})
	}
	if to.Group != "" {
		r.Headers = append(r.Headers, replaytag.For(r, to.Group))
	}
	return r
}
