package calltest_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/metrics"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// With two topics, the metadata of one can be unknown while the other is in use.
var topics = []string{"a", "b"}

// maxBatchBytes is the brokers' limit. A few records exceed it together, so their batch must be divided.
const maxBatchBytes = 1000

// world is the cluster and the process of one seed.
type world struct {
	*testing.T
	*dice
	*history
	settings

	cluster *txntest.Cluster
	kit     *testkit.Kit
	client  *netclient.Client
	log     *logbook
	metrics *metrics.Collector
	pool    *txnsession.Pool

	running        atomic.Int32 // goroutines and promises that may still make a call
	hasStopped     atomic.Bool  // promises make no more calls
	isLossy        atomic.Bool  // the network loses requests and responses
	hasLongPromise atomic.Bool  // a promise has blocked for more than a minute
	firstFault     time.Time    // zero if there was none

	mu        sync.Mutex
	sessions  []*txnsession.Session // those outside the pool; the last is the shared one, and has replaced the others
	producers []*producer.Producer  // theirs; the last is the shared one
	reusable  []*kgo.Record         // whose result is known
}

// settings are what a seed draws before it starts.
type settings struct {
	brokers, partitions int
	version             int16
	latency             time.Duration
	hasFaults           bool

	callers, poolSize int
	timeout           time.Duration

	maxBuffered    int // 0 for the default
	manualFlushing bool
	linger         time.Duration
	compression    kgo.CompressionCodec
}

func drawSettings(d *dice) settings {
	return settings{
		brokers:        pick(d, 1, 1, 3),
		partitions:     pick(d, 1, 3),
		version:        pick[int16](d, 0, 2, 2),
		latency:        pick(d, 0, time.Millisecond, 5*time.Millisecond),
		hasFaults:      d.oneIn(3),
		callers:        pick(d, 1, 2, 3, 4),
		poolSize:       pick(d, 1, 1, 2, 3),
		timeout:        pick(d, 10*time.Second, time.Minute),
		maxBuffered:    pick(d, 0, 0, 2, 5),
		manualFlushing: d.oneIn(4),
		linger:         pick(d, 0, 0, 20*time.Millisecond),
		compression:    pick(d, kgo.NoCompression(), kgo.SnappyCompression()),
	}
}

func newWorld(t *testing.T, seed uint64, seen *coverage) *world {
	t.Helper()
	w := &world{T: t, dice: newDice(seed, seen), history: new(history), log: new(logbook), metrics: metrics.New(nil)}
	w.settings = drawSettings(w.dice)
	t.Cleanup(w.printHistory)

	w.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(w.brokers),
		txntest.SeedTopics(int32(w.partitions), topics...), txntest.TransactionVersion(w.version),
		txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"message.max.bytes": fmt.Sprint(maxBatchBytes)})))
	w.kit = &testkit.Kit{T: t, Seeds: w.cluster.ListenAddrs(), Dial: testkit.DialerOf(t, w.cluster.Opts())}
	w.kit.NewNet()
	w.shapeNetwork()
	w.client = w.kit.Client(kgo.WithLogger(&w.log.logger), netclient.WithHooks(w.metrics, recordHooks{w}))

	var err error
	w.pool, err = txnsession.NewPool(w.client, "pool", w.poolSize, txnsession.TransactionTimeout(w.timeout))
	require.NoError(t, err)
	w.newProducer(w.newSession())
	t.Cleanup(w.closeAll)
	return w
}

// newSession replaces the shared session.
func (w *world) newSession() *txnsession.Session {
	s, err := txnsession.New(w.client, "shared", txnsession.TransactionTimeout(w.timeout))
	require.NoError(w, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sessions = append(w.sessions, s)
	return s
}

// newProducer replaces the shared producer.
func (w *world) newProducer(s *txnsession.Session) *producer.Producer {
	p, err := producer.New(s, w.producerOpts()...)
	require.NoError(w, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.producers = append(w.producers, p)
	return p
}

func (w *world) producerOpts() []kgo.ProducerOpt {
	opts := []kgo.ProducerOpt{
		kgo.RecordPartitioner(w.partitioner()),
		kgo.ProducerBatchCompression(w.compression),
		kgo.ProducerLinger(w.linger),
	}
	if w.maxBuffered > 0 {
		opts = append(opts, kgo.MaxBufferedRecords(w.maxBuffered))
	}
	if w.manualFlushing {
		opts = append(opts, kgo.ManualFlushing())
	}
	return opts
}

// spawn runs fn in a goroutine that awaitCalls waits for.
func (w *world) spawn(fn func()) {
	w.running.Add(1)
	go func() {
		defer w.running.Add(-1)
		fn()
	}()
}

// makeCalls runs the callers and the faults to their end.
func (w *world) makeCalls() {
	if !w.sometimes("no Initialize at the start", 5) {
		c := w.newCaller().carefully()
		c.initialize()
		c.initializePool()
	}
	for range w.callers {
		w.spawn(func() { w.newCaller().run() })
	}
	if w.hasFaults {
		w.spawn(w.disrupt)
	}
	w.awaitCalls()
	w.hasStopped.Store(true)
}

// awaitCalls fails the seed if a call ignores its deadline and never returns.
func (w *world) awaitCalls() {
	giveUp := time.Now().Add(24 * time.Hour)
	for wait := time.Second; w.running.Load() > 0; wait += wait / 4 {
		if time.Now().After(giveUp) {
			w.Fatalf("hang: these calls never returned: %v", w.unfinishedCalls())
		}
		testkit.Pause(wait)
	}
}

func (w *world) closeAll() {
	ctx := context.Background()
	_ = w.pool.Close(ctx) // an abort that fails here is left to the timeout
	for _, p := range w.producers {
		_ = p.Close(ctx)
	}
	for _, s := range w.sessions {
		_ = s.Close(ctx)
	}
}

// shutDown ends every transaction, and returns what a read_committed consumer sees then.
func (w *world) shutDown() []*kgo.Record {
	w.closeAll()
	w.client.Close()
	w.cluster.Advance(2 * w.timeout)
	testkit.Pause(time.Second) // for the markers
	var committed []*kgo.Record
	for _, topic := range topics {
		records, err := w.cluster.ReadCommitted(w.kit.Ctx(), topic)
		require.NoError(w, err)
		committed = append(committed, records...)
	}
	return committed
}
