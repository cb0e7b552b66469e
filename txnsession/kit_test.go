package txnsession_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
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

// kit is a cluster with a client on a network that breaks on command. The functions of
// kit_clusters_test.go run a test with one.
type kit struct {
	*testkit.Kit

	cluster *txntest.Cluster // nil on a real Kafka
	nc      *netclient.Client
	raw     *kgo.Client   // not on the network
	backoff time.Duration // of the clients
	old     bool          // the cluster runs TV0
	mark    string        // begins each transactional ID on a shared cluster
	bubble  bool          // the test runs in a bubble of testing/synctest

	before30 bool // sessions of nc have no DescribeTransactions, as before Kafka 3.0
}

const topic = "t"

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
func (k *kit) takeOver(id string, opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	s := k.Session(k.client(), k.id(id), opts...)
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

// awaitMillisAfter waits until the clock is past a timestamp in milliseconds.
func (k *kit) awaitMillisAfter(millis int64) {
	k.Helper()
	assert.Eventually(k, func() bool { return time.Now().UnixMilli() > millis }, time.Minute, time.Millisecond, "the clock passes %d", millis)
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
	if k.Lacks(kafkatest.DescribeTransactions) {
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

// setTransactionVersion upgrades or downgrades the cluster's transaction.version.
func setTransactionVersion(t *testing.T, raw *kgo.Client, level int16) {
	t.Helper()
	const upgrade, safeDowngrade = 1, 2
	f := kmsg.NewUpdateFeaturesRequestFeatureUpdate()
	f.Feature, f.MaxVersionLevel, f.UpgradeType = "transaction.version", level, upgrade
	if level < 2 {
		f.UpgradeType = safeDowngrade
	}
	req := kmsg.NewPtrUpdateFeaturesRequest()
	req.FeatureUpdates = append(req.FeatureUpdates, f)
	resp, err := req.RequestWith(t.Context(), raw)
	require.NoError(t, err)
	require.Zero(t, resp.ErrorCode, "%+v", resp)
	for _, r := range resp.Results {
		require.Zero(t, r.ErrorCode)
	}
}
