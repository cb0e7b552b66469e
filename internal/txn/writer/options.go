package writer

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
)

// Options are the options that all users of a writer share. Start from DefaultOptions:
// the zero value is not usable. The fields correspond to the kgo options of the same
// names.
type Options struct {
	// Compressor compresses batches, unless it is nil. Codecs lists the codecs it was built
	// from, for comparing Options; it is nil for a user-supplied compressor.
	Compressor kgo.Compressor
	Codecs     []kgo.CompressionCodec

	BatchMaxBytes      func(topic string) int32 // limits a whole batch before compression
	MaxBufferedRecords int64
	MaxBufferedBytes   int64 // limits keys, values and headers; 0 for no limit
	MaxInflight        int   // requests per broker, 1 to 5
	Linger             time.Duration
	ManualFlushing     bool
	RequestTimeout     time.Duration // the timeout that a Produce request gives the broker
	RecordTimeout      time.Duration // 0 for none
	RecordRetries      int64
	UnknownRetries     int64 // -1 for no limit
}

// MaxInflight is how many of a producer's most recent batches a partition's leader can
// deduplicate.
const MaxInflight = 5

// DefaultOptions returns the options of an unconfigured writer.
func DefaultOptions() Options { return defaultOptions() }

var defaultOptions = sync.OnceValue(newDefaultOptions) // all writers share the compressor

func newDefaultOptions() Options {
	codecs := []kgo.CompressionCodec{kgo.SnappyCompression(), kgo.NoCompression()}
	snappy, err := kgo.DefaultCompressor(slices.Clone(codecs)...)
	if err != nil {
		snappy, codecs = nil, nil
	}
	return Options{
		Compressor: snappy, Codecs: codecs,
		BatchMaxBytes:      defaultBatchMaxBytes,
		MaxBufferedRecords: 50_000,
		MaxInflight:        MaxInflight,
		RequestTimeout:     10 * time.Second,
		RecordRetries:      math.MaxInt64,
		UnknownRetries:     4,
	}
}

// defaultBatchMaxBytes is Kafka's default of max.message.bytes.
func defaultBatchMaxBytes(string) int32 { return 1_000_012 }

// differs returns the name of the first option in which o and other differ, or "".
// User-supplied functions and compressors must be identical.
func (o *Options) differs(other *Options) string {
	for _, c := range []struct {
		name string
		same bool
	}{
		{compressionOption(o, other), o.sameCompressor(other)},
		{"ProducerBatchMaxBytes", o.sameBatchMaxBytes(other)},
		{"MaxBufferedRecords", o.MaxBufferedRecords == other.MaxBufferedRecords},
		{"MaxBufferedBytes", o.MaxBufferedBytes == other.MaxBufferedBytes},
		{"MaxProduceRequestsInflightPerBroker", o.MaxInflight == other.MaxInflight},
		{"ProducerLinger", o.Linger == other.Linger},
		{"ManualFlushing", o.ManualFlushing == other.ManualFlushing},
		{"ProduceRequestTimeout", o.RequestTimeout == other.RequestTimeout},
		{"RecordDeliveryTimeout", o.RecordTimeout == other.RecordTimeout},
		{"RecordRetries", o.RecordRetries == other.RecordRetries},
		{"UnknownTopicRetries", o.UnknownRetries == other.UnknownRetries},
	} {
		if !c.same {
			return c.name
		}
	}
	return ""
}

func (o *Options) sameCompressor(other *Options) bool {
	if o.Codecs != nil || other.Codecs != nil {
		return slices.Equal(o.Codecs, other.Codecs)
	}
	if o.Compressor == nil || other.Compressor == nil {
		return o.Compressor == nil && other.Compressor == nil
	}
	return kgocompat.Same(o.Compressor, other.Compressor)
}

// compressionOption returns the name of the kgo option that decides whether a and b compress alike.
func compressionOption(a, b *Options) string {
	hasOwnCompressor := func(o *Options) bool { return o.Compressor != nil && o.Codecs == nil }
	if hasOwnCompressor(a) || hasOwnCompressor(b) {
		return "WithCompressor"
	}
	return "ProducerBatchCompression"
}

// sameBatchMaxBytes compares the functions by code pointer and by one result, because all
// closures created by kgo.ProducerBatchMaxBytes share their code.
func (o *Options) sameBatchMaxBytes(other *Options) bool {
	return kgocompat.SameCode(o.BatchMaxBytes, other.BatchMaxBytes) &&
		o.BatchMaxBytes("") == other.BatchMaxBytes("")
}

// ConflictError is returned when a producer's options differ from those of another
// producer of the same session.
type ConflictError struct{ Option string }

// Error names the option.
func (e *ConflictError) Error() string {
	return e.Option + " differs from that of another producer of the session; they share a buffer, and must agree"
}
