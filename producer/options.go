package producer

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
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
	unsetCompressor  = kgocompat.NoCompressor{}
)

const unsetTimeout = 40*time.Second + time.Nanosecond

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
	if kgocompat.MayContain(given, "kgo.DisableIdempotentWrite") { // it takes a second client to confirm that
		if err := checkWithIdempotentClient(given); err != nil {
			return err
		}
	}
	if err := rejectUnsupported(cl); err != nil {
		return err
	}
	r := kgocompat.NewReader(cl)
	set.source = writer.SourceOptions{
		Partitioner: kgocompat.Read[kgo.Partitioner](r, kgo.RecordPartitioner),
		Topic:       kgocompat.Read[string](r, kgo.DefaultProduceTopic),
		TopicAlways: kgocompat.Read[bool](r, kgo.DefaultProduceTopicAlways),
	}
	set.writer = writer.Options{
		BatchMaxBytes:      kgocompat.Read[func(string) int32](r, kgo.ProducerBatchMaxBytesFn),
		MaxBufferedRecords: kgocompat.Read[int64](r, kgo.MaxBufferedRecords),
		MaxBufferedBytes:   kgocompat.Read[int64](r, kgo.MaxBufferedBytes),
		Linger:             kgocompat.Read[time.Duration](r, kgo.ProducerLinger),
		ManualFlushing:     kgocompat.Read[bool](r, kgo.ManualFlushing),
		RequestTimeout:     kgocompat.Read[time.Duration](r, kgo.ProduceRequestTimeout),
		RecordTimeout:      kgocompat.Read[time.Duration](r, kgo.RecordDeliveryTimeout),
		RecordRetries:      kgocompat.Read[int64](r, kgo.RecordRetries),
		UnknownRetries:     kgocompat.Read[int64](r, kgo.UnknownTopicRetries),
	}
	if err := r.Err(); err != nil {
		return err
	}
	if set.source.Partitioner == nil {
		return &OptionError{"RecordPartitioner", "the partitioner is nil"}
	}
	if err := set.readIdempotency(r); err != nil {
		return err
	}
	return set.readCompression(r)
}

// readCompression sets the compressor. If the user specified codecs, it builds
// the compressor from them and stores them, so that producers with the same
// codecs compare equal.
func (set *settings) readCompression(r *kgocompat.Reader) error {
	compressor := kgocompat.Read[kgo.Compressor](r, kgo.WithCompressor)
	codecs := kgocompat.Read[[]kgo.CompressionCodec](r, kgo.ProducerBatchCompression)
	if err := r.Err(); err != nil {
		return err
	}
	o := &set.writer
	if compressor != nil && compressor != unsetCompressor {
		o.Compressor = compressor
		return nil
	}
	shared, err := compressorFor(codecs)
	o.Codecs, o.Compressor = shared.codecs, shared.compressor
	return err
}

const inflightName = "MaxProduceRequestsInflightPerBroker"

// readIdempotency reads RequiredAcks and MaxProduceRequestsInflightPerBroker.
func (set *settings) readIdempotency(r *kgocompat.Reader) error {
	acks := kgocompat.Read[kgo.Acks](r, kgo.RequiredAcks)
	n := kgocompat.Read[int](r, kgo.MaxProduceRequestsInflightPerBroker)
	if err := r.Err(); err != nil {
		return err
	}
	if acks != kgo.AllISRAcks() {
		return &OptionError{"RequiredAcks", "a transaction needs the acknowledgement of all replicas"}
	}
	if n > writer.MaxInflight {
		return &OptionError{inflightName, fmt.Sprintf("%d is more than %d, the number of batches in which a broker detects duplicates", n, writer.MaxInflight)}
	}
	set.writer.MaxInflight = n
	return nil
}

// checkWithIdempotentClient returns the errors that read's non-idempotent
// client cannot detect.
func checkWithIdempotentClient(given []kgo.Opt) error {
	cl, err := apply(given, kgo.RequiredAcks(kgo.AllISRAcks()), kgo.MaxProduceRequestsInflightPerBroker(1))
	if err != nil {
		return err
	}
	defer cl.Close()
	isDisabled, err := kgocompat.Value[bool](cl, kgo.DisableIdempotentWrite)
	if err != nil {
		return err
	}
	if isDisabled {
		return &OptionError{"DisableIdempotentWrite", "a transaction needs idempotent writes"}
	}
	return rejectUnsupported(cl)
}

// rejectUnsupported returns an error for the first option that a session's producer
// cannot support.
func rejectUnsupported(cl *kgo.Client) error {
	r := kgocompat.NewReader(cl)
	unsupported := []struct {
		name   string
		given  bool
		reason string
	}{
		{
			"TransactionalID", kgocompat.Read[string](r, kgo.TransactionalID) != "",
			"the transactional ID belongs to the session: pass it to txnsession.New or NewTransactional",
		},
		{
			"TransactionTimeout", kgocompat.Read[time.Duration](r, kgo.TransactionTimeout) != unsetTimeout,
			"the timeout belongs to the session: use txnsession.TransactionTimeout",
		},
		{"AllowIdempotentProduceCancellation", kgocompat.Read[bool](r, kgo.AllowIdempotentProduceCancellation), "canceling a record fails its transaction: abort it instead"},
		{
			"ProducerOnDataLossDetected", kgocompat.Read[func(string, int32)](r, kgo.ProducerOnDataLossDetected) != nil,
			"a transaction never continues after data loss: the record's promise and the session report it",
		},
		{"RackAwarePartitioning", kgocompat.Read[bool](r, kgo.RackAwarePartitioning), "it needs kgo.Rack, a consumer option that producers do not take"},
		{"StreamingCompression", kgocompat.Read[bool](r, kgo.StreamingCompression), "the size of batches is limited before compression"},
	}
	if err := r.Err(); err != nil {
		return err
	}
	for _, o := range unsupported {
		if o.given {
			return &OptionError{o.name, o.reason}
		}
	}
	return nil
}
