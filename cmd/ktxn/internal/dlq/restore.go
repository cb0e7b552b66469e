package dlq

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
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
		return slices.Contains([]string{timestampHeader, replaytag.Header, replaytag.GroupHeader, replaytag.OriginHeader}, h.Key) ||
			slices.ContainsFunc(l.format.prefixes, func(prefix string) bool { return strings.HasPrefix(h.Key, prefix) })
	})
	setTimestamp(r, l.SourceMillis(), keepTimestamp)
	if origin, ok := l.origin(); ok {
		r.Headers = append(r.Headers, origin.HeaderFor(r))
	}
	if to.Group != "" {
		r.Headers = append(r.Headers, replaytag.For(r, to.Group))
	}
	return r
}

// setTimestamp gives a copy its original's timestamp, either as its own or in a header.
func setTimestamp(r *kgo.Record, millis int64, keepTimestamp bool) {
	if keepTimestamp {
		r.Timestamp = time.UnixMilli(millis)
	} else {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: timestampHeader, Value: strconv.AppendInt(nil, millis, 10)})
	}
}

// origin identifies the record that became a dead letter. If that was a copy itself, it is the first original, so that all
// copies name the same.
func (l Letter) origin() (_ replaytag.Origin, ok bool) {
	if first, ok := l.firstOriginal(); ok {
		return first, true
	}
	return l.source()
}

// firstOriginal returns the origin that the failed record had. It ignores the producer header, which is not
// about the letter's own producer.
func (l Letter) firstOriginal() (_ replaytag.Origin, ok bool) {
	return replaytag.OriginOf(&kgo.Record{Topic: l.SourceTopic, Key: l.SourceKey(), Value: l.Value, Headers: without(l.Headers, replaytag.ProducerHeader)})
}

// HasUnverifiedOrigin reports whether the letter's writer has kept an origin without checking its producer header.
func (l Letter) HasUnverifiedOrigin() bool {
	if l.header(replaytag.ProducerHeader) == "" {
		return false
	}
	_, hasOrigin := l.firstOriginal()
	return hasOrigin
}

// WithoutOrigin returns a letter whose copy names the record that has failed, and not an earlier original.
func (l Letter) WithoutOrigin() Letter {
	l.Record = new(*l.Record)
	l.Headers = without(l.Headers, replaytag.OriginHeader)
	return l
}

func without(headers []kgo.RecordHeader, key string) []kgo.RecordHeader {
	return slices.DeleteFunc(slices.Clone(headers), func(h kgo.RecordHeader) bool { return h.Key == key })
}

// source identifies the record that has failed.
func (l Letter) source() (_ replaytag.Origin, ok bool) {
	millis, hasTime := l.failedMillis()
	return replaytag.Origin{Topic: l.SourceTopic, Partition: l.SourcePartition, Offset: l.SourceOffset, UnixMilli: millis},
		hasTime && l.SourcePartition >= 0 && l.SourceOffset >= 0
}

// failedMillis returns the timestamp of the record that has failed. Unlike SourceMillis, it ignores a header that the
// record already had, from an earlier replay or from the input of its producer.
func (l Letter) failedMillis() (millis int64, ok bool) {
	if millis := l.sourceNumber("timestamp", 64); millis >= 0 {
		return millis, true
	}
	for _, h := range slices.Backward(l.Headers) {
		if formatOf(h) != nil {
			break
		}
		if h.Key == timestampHeader {
			millis, err := strconv.ParseInt(string(h.Value), 10, 64)
			return millis, err == nil
		}
	}
	const logAppendTime = 1
	hasOwnTime := l.IsFromBroker() || l.Attrs.TimestampType() == logAppendTime
	return l.Timestamp.UnixMilli(), !hasOwnTime
}
