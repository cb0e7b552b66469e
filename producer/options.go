package producer

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// SessionOpts sets options for the session that [NewTransactional] creates.
// [New] rejects it, and kgo.NewClient ignores it.
func SessionOpts(opts ...txnsession.Opt) kgo.ProducerOpt {
	// kgo's own option makes this one a kgo.ProducerOpt; nil is its default.
	return sessionOpts{kgo.ProducerOnDataLossDetected(nil), opts}
}

const sessionOptsName = "SessionOpts"

type sessionOpts struct {
	kgo.ProducerOpt
	opts []txnsession.Opt
}

// OptionName returns the name used in errors that reject the option.
func (sessionOpts) OptionName() string { return "producer." + sessionOptsName }

// settings are the values of the options.
type settings struct {
	writer  writer.Options
	source  writer.SourceOptions
	session []txnsession.Opt
}

// Sentinel defaults that no option can produce, to detect whether it was set.
var (
	unsetPartitioner = writer.DefaultPartitioner()
	unsetCompressor  = noCompressor{}
)

const unsetTimeout = 40*time.Second + time.Nanosecond

type noCompressor struct{}

func (noCompressor) Compress(_ *bytes.Buffer, src []byte, _ ...kgo.CompressFlag) ([]byte, kgo.CompressionCodecType) {
	return src, kgo.CodecNone
}

// readOptions returns the values of options, or an error for those that a session's
// producer cannot support.
func readOptions(opts []kgo.ProducerOpt) (*settings, error) {
	var session []txnsession.Opt
	var given []kgo.Opt
	for _, o := range opts {
		switch o := o.(type) {
		case nil:
			return nil, errors.New("an option is nil")
		case sessionOpts:
			session = append(session, o.opts...)
		default:
			given = append(given, o)
		}
	}
	set, err := readOrReuse(given)
	set.session = session
	return &set, err
}

// readOptionsOfNew is readOptions for a producer that does not create its session.
func readOptionsOfNew(opts []kgo.ProducerOpt) (*settings, error) {
	set, err := readOptions(opts)
	if err == nil && set.session != nil {
		err = &OptionError{sessionOptsName, "the session already exists; this option is for NewTransactional"}
	}
	return set, err
}

// apply creates a kgo client with the options, which is the only way to read
// their values. The client never connects. The overrides stop kgo from
// rejecting a combination, so that this package can reject it and name the
// option.
func apply(given []kgo.Opt, overrides ...kgo.Opt) (cl *kgo.Client, err error) {
	defer func() { // kgo calls function-valued options, which may be nil
		if v := recover(); v != nil {
			err = fmt.Errorf("invalid option for kgo: %v", v)
		}
	}()
	// Only the netclient's BrokerMaxWriteBytes matters, so use kgo's maximum here.
	common := []kgo.Opt{kgo.DisableClientMetrics(), kgo.BrokerMaxWriteBytes(1 << 30)}
	defaults := []kgo.Opt{
		kgo.ProducerLinger(0), kgo.RecordPartitioner(unsetPartitioner), kgo.WithCompressor(unsetCompressor),
		kgo.TransactionTimeout(unsetTimeout), kgo.MaxProduceRequestsInflightPerBroker(writer.MaxInflight),
	}
	return kgo.NewClient(slices.Concat(common, defaults, given, overrides)...)
}

// value returns an option's value, or otherwise if there is none of this type.
func value[T any](cl *kgo.Client, option any, otherwise T) T {
	if v, ok := cl.OptValue(option).(T); ok {
		return v
	}
	return otherwise
}

// read reads the options from a non-idempotent client, because kgo rejects
// MaxProduceRequestsInflightPerBroker for an idempotent one.
func (set *settings) read(given []kgo.Opt) error {
	cl, err := apply(given, kgo.DisableIdempotentWrite())
	if err != nil {
		if optErr := checkWithIdempotentClient(given); optErr != nil {
			return optErr
		}
		return &OptionError{inflightName, err.Error()} // the idempotent client accepted every other option
	}
	defer cl.Close()
	if slices.ContainsFunc(given, mayDisableIdempotency) {
		if err := checkWithIdempotentClient(given); err != nil {
			return err
		}
	}
	if err := rejectUnsupported(cl); err != nil {
		return err
	}
	set.source = writer.SourceOptions{
		Partitioner: value[kgo.Partitioner](cl, kgo.RecordPartitioner, nil),
		Topic:       value(cl, kgo.DefaultProduceTopic, ""),
		TopicAlways: value(cl, kgo.DefaultProduceTopicAlways, false),
	}
	if set.source.Partitioner == nil {
		return &OptionError{"RecordPartitioner", "the partitioner is nil"}
	}
	set.writer = writer.Options{
		BatchMaxBytes:      value[func(string) int32](cl, kgo.ProducerBatchMaxBytesFn, nil),
		MaxBufferedRecords: value(cl, kgo.MaxBufferedRecords, int64(0)),
		MaxBufferedBytes:   value(cl, kgo.MaxBufferedBytes, int64(0)),
		Linger:             value(cl, kgo.ProducerLinger, time.Duration(0)),
		ManualFlushing:     value(cl, kgo.ManualFlushing, false),
		RequestTimeout:     value(cl, kgo.ProduceRequestTimeout, time.Duration(0)),
		RecordTimeout:      value(cl, kgo.RecordDeliveryTimeout, time.Duration(0)),
		RecordRetries:      value(cl, kgo.RecordRetries, int64(0)),
		UnknownRetries:     value(cl, kgo.UnknownTopicRetries, int64(0)),
	}
	if err := set.readIdempotency(cl); err != nil {
		return err
	}
	return set.readCompression(cl)
}

// readCompression sets the compressor. If the user specified codecs, it builds
// the compressor from them and stores them, so that producers with the same
// codecs compare equal.
func (set *settings) readCompression(cl *kgo.Client) error {
	o := &set.writer
	if c := value[kgo.Compressor](cl, kgo.WithCompressor, nil); c != nil && c != unsetCompressor {
		o.Compressor = c
		return nil
	}
	shared, err := compressorFor(value[[]kgo.CompressionCodec](cl, kgo.ProducerBatchCompression, nil))
	o.Codecs, o.Compressor = shared.codecs, shared.compressor
	return err
}

const inflightName = "MaxProduceRequestsInflightPerBroker"

// readIdempotency reads RequiredAcks and MaxProduceRequestsInflightPerBroker.
func (set *settings) readIdempotency(cl *kgo.Client) error {
	if acks, ok := cl.OptValue(kgo.RequiredAcks).(kgo.Acks); !ok || acks != kgo.AllISRAcks() {
		return &OptionError{"RequiredAcks", "a transaction needs the acknowledgement of all replicas"}
	}
	n := value(cl, kgo.MaxProduceRequestsInflightPerBroker, 0)
	if n > writer.MaxInflight {
		return &OptionError{inflightName, fmt.Sprintf("%d is more than %d, the number of batches in which a broker detects duplicates", n, writer.MaxInflight)}
	}
	set.writer.MaxInflight = n
	return nil
}

// mayDisableIdempotency reports whether o may be kgo.DisableIdempotentWrite,
// which takes a second client to confirm. Each kgo option holds a closure that
// is named after it.
func mayDisableIdempotency(o kgo.Opt) bool {
	v := reflect.ValueOf(o)
	if v.Kind() != reflect.Struct || v.NumField() != 1 || v.Field(0).Kind() != reflect.Func {
		return true
	}
	return strings.Contains(runtime.FuncForPC(v.Field(0).Pointer()).Name(), "DisableIdempotentWrite")
}

// checkWithIdempotentClient returns the errors that read's non-idempotent
// client cannot detect.
func checkWithIdempotentClient(given []kgo.Opt) error {
	cl, err := apply(given, kgo.RequiredAcks(kgo.AllISRAcks()), kgo.MaxProduceRequestsInflightPerBroker(1))
	if err != nil {
		return err
	}
	defer cl.Close()
	if value(cl, kgo.DisableIdempotentWrite, false) {
		return &OptionError{"DisableIdempotentWrite", "a transaction needs idempotent writes"}
	}
	return rejectUnsupported(cl)
}

// rejectUnsupported returns an error for the first option that a session's producer
// cannot support.
func rejectUnsupported(cl *kgo.Client) error {
	for _, o := range []struct {
		name   string
		given  bool
		reason string
	}{
		{
			"TransactionalID", value(cl, kgo.TransactionalID, "") != "",
			"the transactional ID belongs to the session: pass it to txnsession.New or NewTransactional",
		},
		{
			"TransactionTimeout", value(cl, kgo.TransactionTimeout, unsetTimeout) != unsetTimeout,
			"the timeout belongs to the session: use txnsession.TransactionTimeout",
		},
		{"AllowIdempotentProduceCancellation", value(cl, kgo.AllowIdempotentProduceCancellation, false), "canceling a record fails its transaction: abort it instead"},
		{
			"ProducerOnDataLossDetected", value[func(string, int32)](cl, kgo.ProducerOnDataLossDetected, nil) != nil,
			"a transaction never continues after data loss: the record's promise and the session report it",
		},
		{"RackAwarePartitioning", value(cl, kgo.RackAwarePartitioning, false), "it needs kgo.Rack, a consumer option that producers do not take"},
		{"StreamingCompression", value(cl, kgo.StreamingCompression, false), "the size of batches is limited before compression"},
	} {
		if o.given {
			return &OptionError{o.name, o.reason}
		}
	}
	return nil
}
