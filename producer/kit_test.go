package producer_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(kafkatest.Main(m)) }

// each runs a test on every kind of cluster.
func each(t *testing.T, test func(t *testing.T, k *kit)) {
	t.Helper()
	for _, b := range testkit.Backends {
		t.Run(b.Name, func(t *testing.T) { test(t, newKit(t, b)) })
	}
}

// eachTV0 runs a test on every kind of TV0 cluster.
func eachTV0(t *testing.T, test func(t *testing.T, k *kit)) {
	t.Helper()
	for _, b := range testkit.Backends {
		if b.TV0 {
			t.Run(b.Name, func(t *testing.T) { test(t, newKit(t, b)) })
		}
	}
}

type kit struct {
	*testkit.Kit

	nc  *netclient.Client
	raw *kgo.Client // not on the network, to see what became of records
}

const parts = 4

func newKit(t *testing.T, b testkit.Backend) *kit {
	t.Helper()
	return kitOn(b.Start(t, parts, kfake.NumBrokers(3)))
}

// kitOn adds the clients to a kit.
func kitOn(base *testkit.Kit) *kit {
	k := &kit{Kit: base}
	k.nc, k.raw = k.client(), k.Kgo()
	return k
}

// inBubble runs a test on an embedded cluster in a bubble of testing/synctest, where a timeout
// expires only once every goroutine waits.
func inBubble(t *testing.T, test func(t *testing.T, k *kit)) {
	t.Helper()
	bubble.WithKit(t, func(base *testkit.Kit, _ *txntest.Cluster) {
		k := kitOn(base)
		test(k.T, k)
	}, txntest.SeedTopics(parts, "t"))
}

func (k *kit) client(opts ...kgo.Opt) *netclient.Client {
	k.Helper()
	backoff := func(n int) time.Duration { return min(20*time.Millisecond<<min(n, 5), 300*time.Millisecond) }
	return k.Client(append([]kgo.Opt{kgo.RetryBackoffFn(backoff)}, opts...)...)
}

// session returns an initialized session.
func (k *kit) session(opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	s := k.Session(k.nc, k.id(), opts...)
	require.NoError(k, s.Initialize(k.Ctx()))
	return s
}

// id returns a transactional ID of this test's own.
func (k *kit) id() string { return kafkatest.UniqueID(k) }

func (k *kit) producer(s *txnsession.Session, opts ...kgo.ProducerOpt) *producer.Producer {
	k.Helper()
	p, err := producer.New(s, append([]kgo.ProducerOpt{kgo.RecordPartitioner(kgo.ManualPartitioner())}, opts...)...)
	require.NoError(k, err)
	return p
}

// start returns an initialized session and a producer for it.
func (k *kit) start(opts ...kgo.ProducerOpt) (*txnsession.Session, *producer.Producer) {
	k.Helper()
	s := k.session()
	return s, k.producer(s, opts...)
}

// write commits a transaction with records.
func (k *kit) write(p *producer.Producer, rs ...*kgo.Record) {
	k.Helper()
	s := p.TransactionSession()
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, p.ProduceSync(k.Ctx(), rs...).FirstErr())
	require.NoError(k, s.Commit(k.Ctx()))
}

func (k *kit) rec(partition int, value string) *kgo.Record {
	return &kgo.Record{Topic: k.Topic, Partition: int32(partition), Value: []byte(value)}
}

// committed returns the values that a read_committed consumer sees, by partition.
func (k *kit) committed() [][]string {
	k.Helper()
	got := make([][]string, parts)
	for _, r := range k.Committed() {
		got[r.Partition] = append(got[r.Partition], string(r.Value))
	}
	return got
}

// promised has what promises were called with.
type promised struct {
	mu   sync.Mutex
	recs []*kgo.Record
	errs []error
}

func (p *promised) promise(r *kgo.Record, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.recs = append(p.recs, r)
	p.errs = append(p.errs, err)
}

// require asserts that n promises ran, each with the error target.
func (p *promised) require(t *testing.T, n int, target error) {
	t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	require.Len(t, p.errs, n)
	for i, err := range p.errs {
		if target == nil {
			require.NoError(t, err, "record %d", i)
			continue
		}
		require.ErrorIs(t, err, target, "record %d", i)
	}
}

func numbered(prefix string, n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprintf("%s%d", prefix, i)
	}
	return out
}
