package dlq

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
)

// earlierHeader names an earlier copy of a record that was sent again, as 1:OFFSET:GROUP. The record has one
// for each earlier copy, oldest first. All copies are in one partition.
//
// This header is the only record that a copy was sent again. It is committed with the new copy, and retention
// deletes it only after the earlier ones. The position topic cannot hold that fact, because a replay
// stops at a record there that is not a position.
const earlierHeader = replaytag.EarlierHeader

// delivery is where a copy is in its partition, and whom it is for.
type delivery struct {
	offset int64
	group  string // empty for all groups
}

// fingerprint is equal for a dead letter and its copies.
type fingerprint struct {
	content digest
	millis  int64 // the original's timestamp
}

func fingerprintOf(key, value []byte, millis int64) fingerprint {
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(key))))
	h.Write(key)
	h.Write(value)
	return fingerprint{digest(h.Sum(nil)), millis}
}

// Copy is the latest record that replays have written for a dead letter.
type Copy struct {
	Place

	// Letter is where the dead letter is, and SourceTopic is its source.
	Letter      Place
	SourceTopic string
	// Doubt says why the group may have consumed the copy. It is empty if the group's offsets rule that out.
	Doubt string

	history     []delivery // oldest first, and ending with this copy
	fingerprint fingerprint
	isStranded  bool
}

// Group returns the group that the copy is tagged for.
func (c *Copy) Group() string { return c.history[len(c.history)-1].group }

// WasSentFor reports whether this copy or an earlier one reaches a group.
func (c *Copy) WasSentFor(group string) bool {
	return slices.ContainsFunc(c.history, func(d delivery) bool { return d.group == group || d.group == "" })
}

// parseCopy reads a copy and its history from a record.
// It returns nil for a record that no replay has written.
func parseCopy(r *kgo.Record) *Copy {
	group := replaytag.AddresseeOf(r)
	_, hasOrigin := replaytag.OriginOf(r)
	if group == "" && !hasOrigin && lastValue(r.Headers, timestampHeader) == "" {
		return nil
	}
	c := &Copy{Place: Place{r.Partition, r.Offset}, fingerprint: fingerprintOf(r.Key, r.Value, originalMillis(r))}
	for _, h := range r.Headers {
		if h.Key != earlierHeader || group == "" { // without a valid tag, an application has forwarded the header
			continue
		}
		if fields := strings.SplitN(string(h.Value), ":", 3); len(fields) == 3 && fields[0] == "1" {
			c.history = append(c.history, delivery{decimal(fields[1], 64), fields[2]})
		}
	}
	c.history = append(c.history, delivery{r.Offset, group})
	return c
}

func originalMillis(copied *kgo.Record) int64 {
	if millis := decimal(lastValue(copied.Headers, timestampHeader), 64); millis >= 0 {
		return millis
	}
	return copied.Timestamp.UnixMilli()
}

// Readdress returns a new copy of a tagged record for another group. Its timestamp is as in [Letter.Restore].
func Readdress(copied *kgo.Record, group string, keepTimestamp bool) *kgo.Record {
	r := &kgo.Record{Topic: copied.Topic, Partition: copied.Partition, Key: copied.Key, Value: copied.Value}
	_, hasOrigin := replaytag.OriginOf(copied)
	r.Headers = slices.DeleteFunc(slices.Clone(copied.Headers), func(h kgo.RecordHeader) bool {
		isForwardedOrigin := h.Key == replaytag.OriginHeader && !hasOrigin // the new producer header would make it count
		return isForwardedOrigin || slices.Contains([]string{timestampHeader, replaytag.Header, replaytag.ProducerHeader}, h.Key)
	})
	setTimestamp(r, originalMillis(copied), keepTimestamp)
	earlier := kgo.RecordHeader{Key: earlierHeader, Value: fmt.Appendf(nil, "1:%d:%s", copied.Offset, replaytag.AddresseeOf(copied))}
	r.Headers = append(r.Headers, earlier, replaytag.For(r, group))
	return r
}
