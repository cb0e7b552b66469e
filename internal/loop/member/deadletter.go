package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/replaytag"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// DeadLetters builds the dead letters of a member.
type DeadLetters struct {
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

	sawKeyless bool // the last dead letters included one without a key
	addsKeys   bool // a record without a key gets its origin as the key of its dead letter
}

const opDeadLetter = "dead letter"

// Correct takes the error of the last dead letters, and reports whether it has removed a likely cause, so that
// another attempt may succeed. A compacted topic rejects records without a key, so from then on such dead letters
// get their origin as the key.
func (d *DeadLetters) Correct(err error) bool {
	_, isLetter := errors.AsType[*DeadLetterError](err)
	if !isLetter || !d.sawKeyless || !errors.Is(err, kerr.InvalidRecord) {
		return false
	}
	d.sawKeyless = false
	d.addsKeys = true
	return true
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

// Reject passes rejected records and their dead letters to a destination.
func Reject[R comparable](ctx context.Context, c Destination[R], source Source[R], d *DeadLetters, rejected []scheduler.Rejection[R]) error {
	if len(rejected) == 0 {
		return nil
	}
	recs := RecordsOf(rejected)
	if d.Topic == "" {
		return c.Reject(ctx, recs, nil)
	}
	var own, forOthers []R
	var letters []*kgo.Record
	for i, r := range source.AsRead(recs) {
		// A record that was replayed for another group can reach the delivery limit with its neighbors. It gets
		// no dead letter, because a replay of that would make this group process it a second time.
		if replaytag.IsForOther(r, d.Group) {
			forOthers = append(forOthers, recs[i])
			continue
		}
		letter := d.letterOf(r, rejected[i].Err)
		letter.Context = WithValues(ctx, r.Context) //nolint:fatcontext // each letter has its own, with its record's trace
		own = append(own, recs[i])
		letters = append(letters, letter)
	}
	d.sawKeyless = slices.ContainsFunc(letters, func(r *kgo.Record) bool { return r.Key == nil })
	if len(forOthers) > 0 {
		if err := c.Reject(ctx, forOthers, nil); err != nil {
			return err
		}
	}
	return c.Reject(ctx, own, letters)
}

// RecordsOf returns the rejected records.
func RecordsOf[R comparable](rejected []scheduler.Rejection[R]) []R {
	recs := make([]R, len(rejected))
	for i, r := range rejected {
		recs[i] = r.Record
	}
	return recs
}

// letterOf returns a copy of a record with Kafka Connect's headers for its origin and its error.
// They replace those of an earlier failure, which a replayed dead letter has.
func (d *DeadLetters) letterOf(r *kgo.Record, cause error) *kgo.Record {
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
	add(connectHeaders+"connector.name", d.Name)
	add(connectHeaders+"task.id", strconv.Itoa(d.Number))
	add(connectHeaders+"stage", "TASK_PUT")
	add(connectHeaders+"exception.message", clip(cause.Error()))
	if stack := d.StackOf(cause); stack != nil {
		add(connectHeaders+"exception.stacktrace", clip(string(stack)))
	}
	add(replaytag.GroupHeader, d.Group)
	timestamp := r.Timestamp
	age := time.Since(timestamp)
	isTooOld := age > d.MaxAge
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
	if key == nil && d.addsKeys {
		key = fmt.Appendf(nil, "%s/%d/%d", r.Topic, r.Partition, r.Offset)
	}
	return &kgo.Record{Topic: d.Topic, Key: key, Value: r.Value, Headers: headers, Timestamp: timestamp}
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
