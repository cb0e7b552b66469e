// Package deadletter builds the dead letters of loops, sinks and share consumers. docs/reference/formats.md specifies
// their headers.
package deadletter

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
)

// Builder builds the dead letters of one member of a group.
type Builder struct {
	// Topic is where the dead letters go. It is empty if the member writes none.
	Topic string
	// Group is the group that reads the records.
	Group string
	// Name and Number identify the member.
	Name   string
	Number int
	// MaxAge is how old a timestamp may be without the topic deleting or rejecting the record early.
	MaxAge time.Duration
	// StackOf returns the stack of a panic in err, or nil.
	StackOf func(err error) []byte
	// AddsKeys gives a record without a key its origin as the key of its dead letter.
	AddsKeys bool
}

const (
	connectHeaders = "__connect.errors."
	// timestampHeader holds a record's original timestamp, in decimal Unix milliseconds, if its dead
	// letter has another.
	timestampHeader = "__ktxn.errors.timestamp"
	// maxErrorText keeps a long error from making the dead letter too large.
	maxErrorText = 16 << 10
	// maxClockSkew is how far ahead a timestamp may be. Brokers reject those that are far ahead.
	maxClockSkew = time.Minute
)

// LetterOf returns a copy of a record with Kafka Connect's headers for its origin and its error.
// They replace those of an earlier failure, which a replayed dead letter has.
func (b *Builder) LetterOf(r *kgo.Record, cause error) *kgo.Record {
	isForwarded := hasForwardedOrigin(r)
	headers := slices.DeleteFunc(slices.Clone(r.Headers), func(h kgo.RecordHeader) bool {
		switch h.Key {
		case replaytag.GroupHeader, replaytag.Header, replaytag.ProducerHeader:
			return true
		case replaytag.OriginHeader:
			// Only the producer ID of r shows whether the origin applies, and the letter gets another producer ID.
			return isForwarded
		}
		return strings.HasPrefix(h.Key, connectHeaders)
	})
	add := func(key, value string) { headers = append(headers, kgo.RecordHeader{Key: key, Value: []byte(value)}) }
	add(connectHeaders+"topic", r.Topic)
	add(connectHeaders+"partition", strconv.Itoa(int(r.Partition)))
	add(connectHeaders+"offset", strconv.FormatInt(r.Offset, 10))
	add(connectHeaders+"connector.name", b.Name)
	add(connectHeaders+"task.id", strconv.Itoa(b.Number))
	add(connectHeaders+"stage", "TASK_PUT")
	add(connectHeaders+"exception.message", clip(cause.Error()))
	if stack := b.StackOf(cause); stack != nil {
		add(connectHeaders+"exception.stacktrace", clip(string(stack)))
	}
	add(replaytag.GroupHeader, b.Group)
	timestamp := r.Timestamp
	age := time.Since(timestamp)
	isTooOld := age > b.MaxAge
	isTooFarAhead := age < -maxClockSkew
	if isTooOld || isTooFarAhead {
		isTimestamp := func(h kgo.RecordHeader) bool { return h.Key == timestampHeader }
		if isForwarded {
			headers = slices.DeleteFunc(headers, isTimestamp)
		}
		if !slices.ContainsFunc(headers, isTimestamp) {
			add(timestampHeader, strconv.FormatInt(timestamp.UnixMilli(), 10))
		}
		timestamp = time.Now()
	}
	key := r.Key
	if key == nil && b.AddsKeys {
		key = fmt.Appendf(nil, "%s/%d/%d", r.Topic, r.Partition, r.Offset)
	}
	return &kgo.Record{Topic: b.Topic, Key: key, Value: r.Value, Headers: headers, Timestamp: timestamp}
}

// hasForwardedOrigin reports whether r has inherited the headers of a replayed record. Its timestampHeader is then that
// record's too. If the dead letter kept it, a replay could not name r as the origin, and a rewind would apply both.
func hasForwardedOrigin(r *kgo.Record) bool {
	_, isCopy := replaytag.OriginOf(r)
	return !isCopy && slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == replaytag.OriginHeader })
}

// clip trims a text to maxErrorText bytes, and marks the cut.
func clip(text string) string {
	if len(text) <= maxErrorText {
		return text
	}
	return strings.ToValidUTF8(text[:maxErrorText], "") + " ..."
}
