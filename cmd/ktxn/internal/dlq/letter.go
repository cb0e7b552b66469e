// Package dlq reads dead letters, and finds out what a replay must know about their destination: who
// reads it, how its keys are partitioned, which record of a key is the latest, and which earlier copies no group
// will process. It changes nothing.
package dlq

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
)

const (
	connectPrefix     = "__connect.errors."
	brokerPrefix      = "__dlq.errors." // KIP-1191
	timestampHeader   = "__ktxn.errors.timestamp"
	springGroupHeader = "kafka_dlt-original-consumer-group"
	// springDeserializerPrefix begins the headers with which a listener fails again, whatever the record holds.
	springDeserializerPrefix = "springDeserializerException"
)

// format is a framework's set of dead-letter headers.
type format struct {
	source   string   // the prefix of topic, partition and offset
	spring   string   // the prefix of Spring's exception headers; empty for the other formats
	group    string   // the header that names the group
	prefixes []string // of the headers that a replay removes
}

var formats = []format{
	{connectPrefix, "", replaytag.GroupHeader, []string{connectPrefix, earlierHeader}},
	{brokerPrefix, "", brokerPrefix + "group", []string{brokerPrefix, earlierHeader}},
	// DeadLetterPublishingRecoverer
	{"kafka_dlt-original-", "kafka_dlt-", springGroupHeader, []string{"kafka_dlt-", springDeserializerPrefix, earlierHeader}},
	// @RetryableTopic. With its retry_topic headers, a replayed record would have no attempts left.
	{"kafka_original-", "kafka_", springGroupHeader, []string{"kafka_original-", "kafka_exception-", "kafka_key-exception-", "kafka_dlt-", "retry_topic-", springDeserializerPrefix, earlierHeader}},
}

// Letter is a record of a dead-letter topic. Anyone who may write there controls its headers.
type Letter struct {
	*kgo.Record

	SourceTopic     string
	SourcePartition int32 // -1 if the header is missing or invalid
	SourceOffset    int64 // -1 if the header is missing or invalid
	// Group is the group that failed to process the record. It is empty if the letter does not name one.
	Group string

	format *format
}

// Parse reads the headers of a record's latest failure. Connect and Spring append theirs to those of
// earlier failures.
func Parse(r *kgo.Record) Letter {
	l := Letter{Record: r, SourcePartition: -1, SourceOffset: -1}
	for i, h := range slices.Backward(r.Headers) {
		l.format = formatOf(h)
		if l.format == nil {
			continue
		}
		l.SourceTopic = string(h.Value)
		l.SourcePartition = int32(l.sourceNumber("partition", 32))
		l.SourceOffset = l.sourceNumber("offset", 64)
		// A group before the topic is from an earlier failure. Spring keeps that failure's topic too, so
		// without one, a tool has reordered the headers.
		if l.isSpring() && !slices.ContainsFunc(r.Headers[:i], func(h kgo.RecordHeader) bool { return formatOf(h) != nil }) {
			i = 0
		}
		l.Group = lastValue(r.Headers[i:], l.format.group)
		break
	}
	return l
}

// formatOf returns the format in which h names the source topic, or nil.
func formatOf(h kgo.RecordHeader) *format {
	prefix, isTopic := strings.CutSuffix(h.Key, "topic")
	if at := slices.IndexFunc(formats, func(f format) bool { return f.source == prefix }); isTopic && at >= 0 {
		return &formats[at]
	}
	return nil
}

// IsDeadLetter reports whether the record names another topic as its source. One that names its own topic
// was sent back by a tool that keeps the headers.
func (l Letter) IsDeadLetter() bool { return l.format != nil && l.SourceTopic != l.Topic }

func (l Letter) isSpring() bool { return l.format != nil && l.format.spring != "" }

// IsFromBroker reports whether a broker has written the letter for a share group. Such a letter has neither
// the headers nor the timestamp of its record.
func (l Letter) IsFromBroker() bool { return l.format != nil && l.format.source == brokerPrefix }

// LacksRecord reports whether a broker has written the letter without the record's key and value, as it does by
// default. A record that had neither looks the same.
func (l Letter) LacksRecord() bool { return l.IsFromBroker() && l.Key == nil && l.Value == nil }

// isFromConnect tells Kafka Connect's letters from those of loops and sinks, which name no Java class.
func (l Letter) isFromConnect() bool {
	return l.header(connectPrefix+"class.name") != "" || l.header(connectPrefix+"exception.class.name") != ""
}

func (l Letter) header(key string) string { return lastValue(l.Headers, key) }

func lastValue(headers []kgo.RecordHeader, key string) string {
	for _, h := range slices.Backward(headers) {
		if h.Key == key {
			return string(h.Value)
		}
	}
	return ""
}

// sourceNumber returns the number in a header that describes the source record, or -1 if the header is
// missing or invalid. Spring writes it in big-endian binary, and the other formats in decimal.
func (l Letter) sourceNumber(name string, bits int) int64 {
	switch value := l.header(l.format.source + name); {
	case !l.isSpring():
		return decimal(value, bits)
	case 8*len(value) != bits:
		return -1
	case bits == 32:
		return max(-1, int64(int32(binary.BigEndian.Uint32([]byte(value)))))
	default:
		return max(-1, int64(binary.BigEndian.Uint64([]byte(value))))
	}
}

func decimal(text string, bits int) int64 {
	n, err := strconv.ParseInt(text, 10, bits)
	if err != nil {
		return -1
	}
	return max(-1, n)
}

// Connector returns the name of the connector or sink that has written the letter, or a loop's group.
func (l Letter) Connector() string {
	if l.isSpring() || l.IsFromBroker() {
		return ""
	}
	return l.header(connectPrefix + "connector.name")
}

// springWrapper matches what Spring puts before a listener's own message. It can fill a whole line.
var springWrapper = regexp.MustCompile(`Listener (failed|method '[^']*' threw exception)(; |$)|nested exception is ([\w.$]+: )?`)

// Cause returns the error's message, or else its class.
func (l Letter) Cause() string {
	if l.IsFromBroker() {
		return l.header(brokerPrefix + "message")
	}
	if !l.isSpring() {
		return cmp.Or(l.header(connectPrefix+"exception.message"), l.header(connectPrefix+"exception.class.name"))
	}
	get := func(name string) string { return l.header(l.format.spring + name) }
	message := cmp.Or(get("exception-message"), get("key-exception-message"))
	return cmp.Or(springWrapper.ReplaceAllLiteralString(message, ""), get("exception-cause-fqcn"), message, get("exception-fqcn"))
}

// SourceKey returns the key that the record had. A loop adds one if the dead-letter topic is compacted.
func (l Letter) SourceKey() []byte {
	if string(l.Key) == fmt.Sprintf("%s/%d/%d", l.SourceTopic, l.SourcePartition, l.SourceOffset) {
		return nil
	}
	return l.Key
}

// SourceMillis returns the timestamp that the record had.
func (l Letter) SourceMillis() int64 {
	for _, millis := range []int64{decimal(l.header(timestampHeader), 64), l.sourceNumber("timestamp", 64)} {
		if millis >= 0 {
			return millis
		}
	}
	return l.Timestamp.UnixMilli()
}

// Size returns the bytes of the key, value and headers.
func (l Letter) Size() int {
	size := len(l.Key) + len(l.Value)
	for _, h := range l.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}

// Place is where a dead letter is in its topic.
type Place struct {
	Partition int32 `json:"partition"`
	Offset    int64 `json:"offset"`
}

// Place returns where l is.
func (l Letter) Place() Place { return Place{l.Partition, l.Offset} }

func (p Place) String() string { return fmt.Sprintf("%d:%d", p.Partition, p.Offset) }

// ParsePlace parses PARTITION:OFFSET.
func ParsePlace(s string) (Place, bool) {
	before, after, _ := strings.Cut(s, ":")
	partition, badPartition := strconv.ParseUint(before, 10, 31)
	offset, badOffset := strconv.ParseUint(after, 10, 63)
	return Place{int32(partition), int64(offset)}, badPartition == nil && badOffset == nil
}
