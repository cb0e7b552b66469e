package replaytag

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// OriginHeader is the key under which a replayed record names the record that it is a copy of. The origin is not
// part of the tag, because a tag ends with its group, which may contain colons, and so has no room for more fields.
const OriginHeader = "__ktxn.origin"

// Origin identifies the record that became a dead letter, together with the key and value of its copy.
type Origin struct {
	Topic     string // is not validated
	Partition int32
	Offset    int64
	UnixMilli int64
}

// HeaderFor returns the header that names o as the origin of r. Like a tag, it applies only to a record with the topic,
// key and value of r.
func (o Origin) HeaderFor(r *kgo.Record) kgo.RecordHeader {
	return kgo.RecordHeader{Key: OriginHeader, Value: fmt.Appendf(prefix(r), "%s:%d:%d:%d", o.Topic, o.Partition, o.Offset, o.UnixMilli)}
}

// OriginOf returns false unless the last such header of r is valid, and applies to r. It does not apply to a
// record that an application has forwarded: see [ProducerHeader].
func OriginOf(r *kgo.Record) (_ Origin, ok bool) {
	fields := strings.SplitN(boundValue(r, OriginHeader), ":", 4)
	if len(fields) < 4 || fields[0] == "" || isForwarded(r) {
		return Origin{}, false
	}
	partition, badPartition := strconv.ParseUint(fields[1], 10, 31)
	offset, badOffset := strconv.ParseUint(fields[2], 10, 62)
	millis, badTime := strconv.ParseInt(fields[3], 10, 64)
	return Origin{fields[0], int32(partition), int64(offset), millis}, badPartition == nil && badOffset == nil && badTime == nil
}
