package e2e_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// kit extends testkit.Kit with helpers for these tests.
type kit struct{ *testkit.Kit }

// onKafka returns a kit on a shared Kafka.
func onKafka(t *testing.T, spec kafkatest.Spec, partitions int) *kit {
	t.Helper()
	return &kit{testkit.Backend{Kafka: &spec}.Start(t, partitions)}
}

// both runs a test on a real Kafka of one node and on the embedded cluster.
func both(t *testing.T, partitions int, test func(*kit)) {
	t.Helper()
	t.Run("embedded", func(t *testing.T) { test(&kit{testkit.Backend{}.Start(t, partitions)}) })
	t.Run("kafka", func(t *testing.T) { test(onKafka(t, kafkatest.Latest(), partitions)) })
}

// ready returns an initialized session with a new transactional ID.
func (k *kit) ready(nc *netclient.Client, opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	s := k.Session(nc, kafkatest.UniqueID(k), opts...)
	require.NoError(k, s.Initialize(k.Ctx()))
	return s
}

// producer returns a producer that writes to the partition that a record names.
func (k *kit) producer(s *txnsession.Session, opts ...kgo.ProducerOpt) *producer.Producer {
	k.Helper()
	p, err := producer.New(s, append([]kgo.ProducerOpt{
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic(k.Topic),
	}, opts...)...)
	require.NoError(k, err)
	return p
}

// open begins a transaction of s with one record.
func (k *kit) open(s *txnsession.Session, p *producer.Producer, value string) {
	k.Helper()
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, p.ProduceSync(k.Ctx(), record(0, value)).FirstErr())
}

// describe returns a real coordinator's description of a transactional ID.
func (k *kit) describe(id string) kafkatest.Txn {
	k.Helper()
	txn, err := kafkatest.DescribeTxn(k.Ctx(), k.Kafka, id)
	require.NoError(k, err)
	return txn
}

// quiet bounds the wait for something that is fast unless the machine is busy.
const quiet = 30 * time.Second

func record(partition int32, value string) *kgo.Record {
	return &kgo.Record{Partition: partition, Value: []byte(value)}
}

func numbered(prefix string, n int) []string {
	vs := make([]string, n)
	for i := range vs {
		vs[i] = fmt.Sprintf("%s%d", prefix, i)
	}
	return vs
}
