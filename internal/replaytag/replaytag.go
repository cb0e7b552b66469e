// Package replaytag reads and writes the header that addresses a replayed dead letter to one group.
// docs/reference/formats.md specifies it.
//
// A group that wrongly passes over a record has lost it, while one that wrongly processes it does what any
// other client would. So a tag that is malformed, or has an unknown version, is ignored.
//
// Applications copy headers to their output. A tag therefore names its topic, or the groups downstream would
// pass over that output. It also has a checksum of the key and value, for output that returns to the same topic.
package replaytag

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// Header is the key of the tag in a replayed record.
	Header = "__ktxn.replay"
	// GroupHeader is the key under which a dead letter names the group that has failed to process it.
	GroupHeader = "__ktxn.errors.group"
)

// For returns the tag that addresses r to a group. The topic, key and value of r must be final.
func For(r *kgo.Record, group string) kgo.RecordHeader {
	return kgo.RecordHeader{Key: Header, Value: append(prefix(r), group...)}
}

// IsForOther reports whether r was replayed for a group other than the given one.
func IsForOther(r *kgo.Record, group string) bool {
	addressee := AddresseeOf(r)
	return addressee != "" && addressee != group
}

// AddresseeOf returns the group for which r was replayed, or "" if r has no tag that applies to it.
func AddresseeOf(r *kgo.Record) string { return boundValue(r, Header) }

// boundValue returns what follows the prefix in the last header with a key, or "" if that header does not apply to r.
func boundValue(r *kgo.Record, key string) string {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key == key {
			if value, applies := bytes.CutPrefix(h.Value, prefix(r)); applies {
				return string(value)
			}
			break
		}
	}
	return ""
}

func prefix(r *kgo.Record) []byte {
	sum := crc32.Update(crc32.ChecksumIEEE(r.Key), crc32.IEEETable, r.Value)
	return fmt.Appendf(nil, "1:%s:%08x:", r.Topic, sum)
}
