package producer_test

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// rejectedOptions are kgo's producer options that New rejects by name.
var rejectedOptions = map[string]kgo.ProducerOpt{
	"TransactionalID":                     kgo.TransactionalID("id"),
	"TransactionTimeout":                  kgo.TransactionTimeout(time.Minute),
	"RequiredAcks":                        kgo.RequiredAcks(kgo.LeaderAck()),
	"DisableIdempotentWrite":              kgo.DisableIdempotentWrite(),
	"AllowIdempotentProduceCancellation":  kgo.AllowIdempotentProduceCancellation(),
	"MaxProduceRequestsInflightPerBroker": kgo.MaxProduceRequestsInflightPerBroker(6),
	"ProducerOnDataLossDetected":          kgo.ProducerOnDataLossDetected(func(string, int32) {}),
	"RackAwarePartitioning":               kgo.RackAwarePartitioning(),
	"StreamingCompression":                kgo.StreamingCompression(),
	"SessionOpts":                         producer.SessionOpts(txnsession.TransactionTimeout(time.Minute)),
	"RecordPartitioner":                   kgo.RecordPartitioner(nil),
}

// honoredOptions have tests of their own, here or in the writer.
var honoredOptions = []string{
	"DefaultProduceTopic", "DefaultProduceTopicAlways", "ProducerBatchCompression", "WithCompressor",
	"ProducerBatchMaxBytes", "ProducerBatchMaxBytesFn", "MaxBufferedRecords", "MaxBufferedBytes", "RecordPartitioner",
	"ProduceRequestTimeout", "RecordRetries", "UnknownTopicRetries", "StopProducerOnDataLossDetected",
	"ProducerLinger", "ManualFlushing", "RecordDeliveryTimeout", "MaxProduceRequestsInflightPerBroker", "RequiredAcks",
}

func offline(t testing.TB) *txnsession.Session {
	t.Helper()
	nc, err := netclient.New(kgo.SeedBrokers("127.0.0.1:1"))
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	s, err := txnsession.New(nc, "options")
	require.NoError(t, err)
	return s
}

func TestRejectedOptions(t *testing.T) {
	for name, opt := range rejectedOptions {
		_, err := producer.New(offline(t), kgo.ProducerLinger(time.Second), opt)
		var e *producer.OptionError
		require.ErrorAs(t, err, &e, name)
		require.Equal(t, name, e.Option)
		require.ErrorContains(t, err, name)
		var se *txnsession.Error
		require.ErrorAs(t, err, &se)
	}
	for name, opt := range map[string]kgo.ProducerOpt{
		"nil": nil, "too small": kgo.ProducerBatchMaxBytes(1), "negative": kgo.MaxBufferedBytes(-1),
		"zero": kgo.MaxProduceRequestsInflightPerBroker(0), "too short": kgo.RecordDeliveryTimeout(time.Millisecond),
		"empty": kgo.TransactionalID(""), "always what": kgo.DefaultProduceTopicAlways(),
	} {
		_, err := producer.New(offline(t), opt)
		require.Error(t, err, name)
		_, err = producer.NewTransactional(offline(t).Client(), "id", opt)
		require.Error(t, err, name)
	}
	_, err := producer.New(nil)
	require.Error(t, err)
	_, err = producer.NewTransactional(offline(t).Client(), "")
	require.ErrorIs(t, err, txnsession.ErrEmptyID)
}

// No producer option of kgo is ignored silently: one that a later version adds
// must be honored or rejected before this passes.
func TestEveryProducerOptionIsKnown(t *testing.T) {
	dir, err := exec.Command("go", "list", "-f", "{{.Dir}}", "github.com/twmb/franz-go/pkg/kgo").Output()
	require.NoError(t, err)
	src, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), "config.go"))
	require.NoError(t, err)
	found := regexp.MustCompile(`(?m)^func (\w+)\(.*\) ProducerOpt \{`).FindAllSubmatch(src, -1)
	require.Greater(t, len(found), 20)
	for _, m := range found {
		name := string(m[1])
		_, rejected := rejectedOptions[name]
		require.True(t, rejected || slices.Contains(honoredOptions, name), "kgo.%s is neither honored nor rejected", name)
	}
}

// Producers of one session must agree, whatever way the same value is given.
func TestProducersMustAgree(t *testing.T) {
	same := []kgo.ProducerOpt{
		kgo.ProducerBatchCompression(kgo.ZstdCompression(), kgo.NoCompression()), kgo.ProducerBatchMaxBytes(1 << 16),
		kgo.MaxBufferedRecords(10), kgo.RecordRetries(3),
	}
	s := offline(t)
	_, err := producer.New(s, same...)
	require.NoError(t, err)
	_, err = producer.New(s, append([]kgo.ProducerOpt{kgo.DefaultProduceTopic("t"), kgo.RecordPartitioner(kgo.ManualPartitioner())}, same...)...)
	require.NoError(t, err, "topic and partitioner are a producer's own")
	_, err = producer.New(s, append(same, kgo.ProducerLinger(time.Millisecond))...)
	var e *producer.OptionError
	require.ErrorAs(t, err, &e)
	require.Equal(t, "ProducerLinger", e.Option)
	_, err = producer.New(s, append(same, kgo.ProducerBatchMaxBytes(1<<17))...)
	require.ErrorAs(t, err, &e)
	require.Equal(t, "ProducerBatchMaxBytes", e.Option)
}

// SessionOpts does nothing where it is not wanted.
func TestSessionOptsInKgo(t *testing.T) {
	cl, err := kgo.NewClient(kgo.ProducerLinger(time.Second), producer.SessionOpts(txnsession.TwoPhaseCommit()), kgo.DisableClientMetrics())
	require.NoError(t, err)
	defer cl.Close()
	require.Equal(t, time.Second, cl.OptValue(kgo.ProducerLinger))
}

// spyCompressor counts its calls.
type spyCompressor struct{ calls *int }

func (c spyCompressor) Compress(dst *bytes.Buffer, src []byte, _ ...kgo.CompressFlag) ([]byte, kgo.CompressionCodecType) {
	*c.calls++
	return src, kgo.CodecNone
}

// What the options say reaches the wire.
func TestOptionsAreHonored(t *testing.T) {
	k := newKit(t, testkit.Embedded)
	calls := 0
	for name, tc := range map[string]struct {
		opts  []kgo.ProducerOpt
		check func(r *kgo.Record, req *kmsg.ProduceRequest)
	}{
		"ProduceRequestTimeout": {
			[]kgo.ProducerOpt{kgo.ProduceRequestTimeout(7 * time.Second)},
			func(_ *kgo.Record, req *kmsg.ProduceRequest) { require.EqualValues(t, 7000, req.TimeoutMillis) },
		},
		"compression defaults to snappy": {nil, func(r *kgo.Record, _ *kmsg.ProduceRequest) {
			require.EqualValues(t, kgo.CodecSnappy, r.Attrs.CompressionType())
		}},
		"ProducerBatchCompression": {
			[]kgo.ProducerOpt{kgo.ProducerBatchCompression(kgo.ZstdCompression())},
			func(r *kgo.Record, _ *kmsg.ProduceRequest) {
				require.EqualValues(t, kgo.CodecZstd, r.Attrs.CompressionType())
			},
		},
		"WithCompressor": {
			[]kgo.ProducerOpt{kgo.WithCompressor(spyCompressor{&calls})},
			func(r *kgo.Record, _ *kmsg.ProduceRequest) {
				require.Equal(t, 1, calls)
				require.Zero(t, r.Attrs.CompressionType())
			},
		},
		"WithCompressor of nil": {
			[]kgo.ProducerOpt{kgo.WithCompressor(nil)},
			func(r *kgo.Record, _ *kmsg.ProduceRequest) {
				require.EqualValues(t, kgo.CodecSnappy, r.Attrs.CompressionType(), "as in kgo")
			},
		},
		"DefaultProduceTopicAlways": {
			[]kgo.ProducerOpt{kgo.DefaultProduceTopic("t"), kgo.DefaultProduceTopicAlways()},
			func(r *kgo.Record, _ *kmsg.ProduceRequest) { require.Equal(t, "t", r.Topic) },
		},
		"StopProducerOnDataLossDetected": {[]kgo.ProducerOpt{kgo.StopProducerOnDataLossDetected()}, func(*kgo.Record, *kmsg.ProduceRequest) {}},
		"acks of all":                    {[]kgo.ProducerOpt{kgo.RequiredAcks(kgo.AllISRAcks())}, func(_ *kgo.Record, req *kmsg.ProduceRequest) { require.EqualValues(t, -1, req.Acks) }},
	} {
		t.Run(name, func(t *testing.T) {
			var seen *kmsg.ProduceRequest
			inj := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.Rewrite, Edit: func(req kmsg.Request, _ kmsg.Response) {
				seen = req.(*kmsg.ProduceRequest)
			}})
			defer inj.Remove()
			s, p := k.start(tc.opts...)
			require.NoError(t, s.Begin(k.Ctx()))
			r := k.rec(0, strings.Repeat("compress me ", 100))
			require.NoError(t, p.ProduceSync(k.Ctx(), r).FirstErr())
			require.NoError(t, s.Commit(k.Ctx()))
			require.NoError(t, inj.Err())
			require.NotNil(t, seen)
			tc.check(r, seen)
		})
	}
}

func TestBatchLimitByTopic(t *testing.T) {
	k := newKit(t, testkit.Embedded)
	s := k.session()
	p := k.producer(s, kgo.ProducerBatchMaxBytesFn(func(topic string) int32 {
		if topic == "t" {
			return 600
		}
		return 1 << 20
	}))
	require.NoError(t, s.Begin(k.Ctx()))
	err := p.ProduceSync(k.Ctx(), k.rec(0, strings.Repeat("x", 1000))).FirstErr()
	var e *producer.TooLargeError
	require.ErrorAs(t, err, &e)
	require.EqualValues(t, 600, e.Limit)
	require.Equal(t, "t", e.Topic)
	require.ErrorIs(t, err, kerr.MessageTooLarge)
	require.Zero(t, k.Requests(kmsg.Produce))
	require.NoError(t, s.Abort(k.Ctx()))
}

// docs/reference/errors.md advises raising the limit that the error names.
func TestRecordThatWasTooLargeFitsOnceTheNamedLimitIsRaised(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		value := strings.Repeat("x", 2000)
		session := e.Initialized("orders-0")
		produceWithLimit := func(session *txnsession.Session, limit int32) error {
			p, err := producer.New(session, kgo.ProducerBatchMaxBytes(limit))
			require.NoError(t, err)
			require.NoError(t, session.Begin(t.Context()))
			return p.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte(value)}).FirstErr()
		}
		tooLarge, ok := errors.AsType[*producer.TooLargeError](produceWithLimit(session, 1000))
		require.True(t, ok)
		require.Contains(t, tooLarge.Option, "ProducerBatchMaxBytes")
		require.ErrorIs(t, session.Begin(t.Context()), txnsession.ErrState, "the transaction must be aborted first")

		require.NoError(t, session.Abort(t.Context()))
		_, err := producer.New(session, kgo.ProducerBatchMaxBytes(4000))
		require.ErrorContains(t, err, "differs from that of another producer", "the higher limit needs a new session")

		session = e.Initialized("orders-0")
		require.NoError(t, produceWithLimit(session, 4000))
		require.NoError(t, session.Commit(t.Context()))
		e.RequireCommitted("orders", value)
	})
}

// kgo calls the function while it validates its options.
func TestNilBatchMaxBytesFn(t *testing.T) {
	_, err := producer.New(offline(t), kgo.ProducerBatchMaxBytesFn(nil))
	require.ErrorContains(t, err, "invalid option for kgo")
}

func TestConflictingCompressionNamesTheOptionThatWasPassed(t *testing.T) {
	gzip, err := kgo.DefaultCompressor(kgo.GzipCompression())
	require.NoError(t, err)
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		for name, opt := range map[string]kgo.ProducerOpt{
			"ProducerBatchCompression": kgo.ProducerBatchCompression(kgo.GzipCompression()),
			"WithCompressor":           kgo.WithCompressor(gzip),
		} {
			session := e.NewSession(name)
			_, err := producer.New(session, opt)
			require.NoError(t, err)
			_, err = producer.New(session, kgo.ProducerBatchCompression(kgo.SnappyCompression()))
			require.ErrorContains(t, err, "kgo."+name)
		}
	})
}
