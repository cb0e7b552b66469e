package txnsession_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/internal/wire"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) {
	if child.IsChild() {
		runChild()
		return
	}
	goleak.VerifyTestMain(kafkatest.Main(m))
}

// kit is a cluster with a client on a network that breaks on command.
type kit struct {
	*testkit.Kit

	cluster *txntest.Cluster // nil on a real Kafka
	nc      *netclient.Client
	raw     *kgo.Client   // not on the network
	backoff time.Duration // of the clients
	old     bool          // the cluster runs TV0
	mark    string        // begins each transactional ID on a shared cluster
}

const topic = "t"

// each runs a test on every kind of cluster.
func each(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	for _, b := range testkit.Backends {
		t.Run(b.Name, func(t *testing.T) { test(t, kitOf(t, b)) })
	}
}

// embedded runs a test on embedded clusters with TV2 and TV0.
func embedded(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	t.Run("TV2", func(t *testing.T) { test(t, newKit(t)) })
	t.Run("TV0", func(t *testing.T) { test(t, tv0Kit(t)) })
}

// kitOf returns a kit on a cluster of a kind. It skips the test where there is none.
func kitOf(t *testing.T, b testkit.Backend) *kit {
	t.Helper()
	if b.Kafka != nil {
		k := start(b.Start(t, 4), nil)
		k.mark, k.old = kafkatest.UniqueID(t)+"-", b.TV0
		return k
	}
	if b.TV0 {
		return tv0Kit(t)
	}
	return newKit(t)
}

// onKafka runs a test on a real Kafka that other tests share.
func onKafka(t *testing.T, spec kafkatest.Spec, test func(*testing.T, *kit)) {
	t.Helper()
	t.Run(spec.String(), func(t *testing.T) { test(t, kitOf(t, testkit.Backend{Kafka: &spec})) })
}

// onOwnKafka runs a test on a real Kafka that it may restart.
func onOwnKafka(t *testing.T, spec kafkatest.Spec, test func(*testing.T, *kit)) {
	t.Helper()
	t.Run(spec.String(), func(t *testing.T) {
		k := start(testkit.On(t, kafkatest.Own(t, spec), 4), nil)
		k.old = spec.TransactionVersion == 0
		test(t, k)
	})
}

// newKit returns a kit on a new embedded cluster.
func newKit(t *testing.T, opts ...txntest.Opt) *kit {
	t.Helper()
	c := txntest.NewCluster(t, append([]txntest.Opt{txntest.NumBrokers(1), txntest.SeedTopics(4, topic)}, opts...)...)
	return start(testkit.New(t, c.ListenAddrs(), topic), c)
}

// tv0Kit returns a kit on a new embedded cluster with TV0.
func tv0Kit(t *testing.T, opts ...txntest.Opt) *kit {
	t.Helper()
	k := newKit(t, append(opts, txntest.TransactionVersion(0))...)
	k.old = true
	return k
}

func start(on *testkit.Kit, c *txntest.Cluster) *kit {
	on.Helper()
	return startWithBackoff(on, c, 5*time.Millisecond)
}

func startWithBackoff(on *testkit.Kit, c *txntest.Cluster, backoff time.Duration) *kit {
	on.Helper()
	k := &kit{Kit: on, cluster: c, backoff: backoff}
	k.nc, k.raw = k.client(), k.kgo()
	return k
}

// inBubble runs a test on a cluster with TxnHeartbeat in a bubble of testing/synctest: its
// times are exact, and waiting for them costs none.
func inBubble(t *testing.T, test func(*testing.T, *kit), opts ...txntest.Opt) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := txntest.NewCluster(t, append([]txntest.Opt{txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(4, topic), txntest.KIP1309()}, opts...)...)
		on := testkit.New(t, c.ListenAddrs(), topic)
		on.NewNet(faultnet.WithDialer(testkit.DialerOf(t, c.Opts())))
		on.Net.RegisterRequest(func() kmsg.Request { return wire.NewTxnHeartbeatRequest() })
		test(t, startWithBackoff(on, c, 250*time.Millisecond)) // minutes without a network are few tries then
	})
}

// again returns another kit on a cluster of the same kind.
func (k *kit) again(t *testing.T) *kit {
	t.Helper()
	return kitOf(t, testkit.Backend{Kafka: k.Backend.Kafka, TV0: k.old})
}

// ID returns a transactional ID of this test's own.
func (k *kit) id(id string) string {
	if strings.HasPrefix(id, k.mark) {
		return id
	}
	return k.mark + id
}

// client returns another client, as another process would have.
func (k *kit) client(opts ...kgo.Opt) *netclient.Client {
	k.Helper()
	opts = append([]kgo.Opt{kgo.Dialer(k.Net.Dial), kgo.RetryBackoffFn(func(int) time.Duration { return k.backoff })}, opts...)
	if k.cluster == nil {
		return k.Client(opts...)
	}
	nc, err := k.cluster.NewClient(opts...)
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	return nc
}

// kgo returns a client of franz-go, which does not use the network.
func (k *kit) kgo(opts ...kgo.Opt) *kgo.Client {
	k.Helper()
	if k.cluster == nil {
		return k.Kgo(opts...)
	}
	return k.Kgo(append(k.cluster.Opts(), opts...)...)
}

func (k *kit) session(id string, opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	return k.Session(k.nc, k.id(id), opts...)
}

// ready returns an initialized session.
func (k *kit) ready(id string, opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	s := k.session(id, opts...)
	require.NoError(k, s.Initialize(k.Ctx()))
	return s
}

// begun returns a session in a transaction without work.
func (k *kit) begun(id string, opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	s := k.ready(id, opts...)
	require.NoError(k, s.Begin(k.Ctx()))
	return s
}

// open returns a session in a transaction with one record written.
func (k *kit) open(id, value string, opts ...txnsession.Opt) (*txnsession.Session, *rawWriter) {
	k.Helper()
	s := k.begun(id, opts...)
	w := k.writer(s)
	require.NoError(k, w.write(0, value))
	return s, w
}

// commitNext commits a transaction with one record.
func (k *kit) commitNext(s *txnsession.Session, value string) {
	k.Helper()
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, k.writer(s).write(0, value))
	require.NoError(k, s.Commit(k.Ctx()))
}

// prepared returns a session with a prepared transaction of one record.
func (k *kit) prepared(id, value string) (*txnsession.Session, txnsession.PreparedTxn) {
	k.Helper()
	s, _ := k.open(id, value)
	p, err := s.Prepare(k.Ctx())
	require.NoError(k, err)
	return s, p
}

func (k *kit) resume(p txnsession.PreparedTxn, opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	k.Needs(kafkatest.DescribeTransactions) // for the start time, which identifies the transaction
	r, err := txnsession.ResumePrepared(k.nc, p, opts...)
	require.NoError(k, err)
	k.Cleanup(func() { _ = r.Close(context.Background()) })
	return r
}

// takeOver is another process that takes an ID over.
func (k *kit) takeOver(id string) *txnsession.Session {
	k.Helper()
	s := k.Session(k.client(), k.id(id))
	require.NoError(k, s.Initialize(k.Ctx()))
	return s
}

// produceOutside writes a record that is in no transaction.
func (k *kit) produceOutside(topic string, partition int32, value string) {
	k.Helper()
	cl := k.kgo(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	require.NoError(k, cl.ProduceSync(k.Ctx(), &kgo.Record{Topic: topic, Partition: partition, Value: []byte(value)}).FirstErr())
}

// sendOffsets sends what offsets returns for partition 0.
func (k *kit) sendOffsets(ctx context.Context, s *txnsession.Session) error {
	return s.SendOffsets(ctx, k.offsets(0), txnsession.Unfenced(k.mark+"g"))
}

func (k *kit) offsets(partitions ...int32) map[string]map[int32]kgo.EpochOffset {
	offsets := make(map[int32]kgo.EpochOffset)
	for _, p := range partitions {
		offsets[p] = kgo.EpochOffset{Epoch: -1, Offset: 1}
	}
	return map[string]map[int32]kgo.EpochOffset{k.Topic: offsets}
}

// committed returns the values that a read_committed consumer sees, in these partitions or
// in all.
func (k *kit) committed(partitions ...int32) []string {
	k.Helper()
	records, err := readback.Committed(k.Ctx(), k.raw.Opts(), k.Topic)
	require.NoError(k, err)
	return testkit.Values(slices.DeleteFunc(records, func(r *kgo.Record) bool {
		return len(partitions) > 0 && !slices.Contains(partitions, r.Partition)
	}))
}

// outcome returns the verdict of Outcome, and its evidence.
func (k *kit) outcome(s *txnsession.Session) (txnsession.Verdict, txnsession.Evidence) {
	k.Helper()
	out, err := s.Outcome(k.Ctx())
	require.NoError(k, err)
	return out.Verdict, out.Evidence
}

// describe queries the coordinator directly, bypassing the code under test.
func (k *kit) describe(id string) kmsg.DescribeTransactionsResponseTransactionState {
	k.Helper()
	if k.Kafka != nil && !k.Kafka.Spec().Has(kafkatest.DescribeTransactions) {
		txn, err := kafkatest.DescribeTxn(k.Ctx(), k.Kafka, k.id(id))
		require.NoError(k, err)
		return kmsg.DescribeTransactionsResponseTransactionState{State: txn.State, ProducerID: txn.ProducerID, ProducerEpoch: txn.Epoch}
	}
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{k.id(id)}
	resp, err := req.RequestWith(k.Ctx(), k.raw)
	require.NoError(k, err)
	require.Len(k, resp.TransactionStates, 1)
	return resp.TransactionStates[0]
}
