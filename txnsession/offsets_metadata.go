package txnsession

import (
	"fmt"
	"math"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kerr"
)

// WithOffsetMetadata returns a copy of g with which SendOffsets stores a text beside each offset, such as a cursor
// into another system. metadata has the texts by topic and partition, and is copied. A text is committed or aborted
// with its offset, and kadm.Client.FetchOffsets returns it.
//
// An offset without a text gets an empty one, and a text without an offset is ignored. SendOffsets fails with an
// abortable error if a text is not valid UTF-8, or is longer than the brokers' offset.metadata.max.bytes, 4,096 by default.
func (g GroupMetadata) WithOffsetMetadata(metadata map[string]map[int32]string) GroupMetadata {
	texts := make(map[partition]string)
	for topic, parts := range metadata {
		for index, text := range parts {
			texts[partition{Topic: topic, Index: index}] = text
		}
	}
	g.texts = &texts
	return g
}

// textsByPartition returns the metadata to commit with the offsets, or nil.
func (g GroupMetadata) textsByPartition() map[partition]string {
	if g.texts == nil {
		return nil
	}
	return *g.texts
}

// checkMetadata returns an error for a text of c that a broker can neither store nor reject in its response.
func (c *offsetsCall) checkMetadata() error {
	const subject = "the offset metadata for partition %d of topic %q"
	for p, text := range c.metadata {
		_, isSent := c.offsets[p.Topic][p.Index]
		switch {
		case !isSent:
		case len(text) > math.MaxInt16: // the broker would close the connection at each attempt
			return fmt.Errorf(subject+" has %d bytes; shorten it: %w", p.Index, p.Topic, len(text), kerr.OffsetMetadataTooLarge)
		case !utf8.ValidString(text): // the broker would store it with other bytes
			return fmt.Errorf(subject+" is not valid UTF-8; encode it, for example in base64", p.Index, p.Topic)
		}
	}
	return nil
}
