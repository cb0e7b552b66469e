package ownertest_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const topic = "t"

// world is the cluster of one seed.
type world struct {
	*testing.T
	cluster *txntest.Cluster
	brokers int
	size    int // of each pool
	timeout time.Duration

	mu     sync.Mutex
	rng    *rand.Rand
	values int
	want   map[string]bool // whether a value must be committed, for those whose outcome was reported
}

// clusterKind is what a test requires of its clusters.
type clusterKind struct {
	mayExpire  bool
	isKafka400 bool // with TV2, so that the coordinator's aborts skip an epoch
}

func newWorld(t *testing.T, seed uint64, kind clusterKind) *world {
	t.Helper()
	w := &world{T: t, rng: rand.New(rand.NewPCG(seed, 0)), want: make(map[string]bool)}
	w.brokers, w.size = pick(w, 1, 1, 3), pick(w, 1, 2, 4)
	w.timeout = pick(w, 2*time.Second, 5*time.Second, 15*time.Second)
	version, expiration := pick[int16](w, 0, 2), "604800000"
	if kind.mayExpire {
		expiration = pick(w, expiration, expiration, "20000")
	}
	opts := []kfake.Opt{kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": expiration})}
	if kind.isKafka400 {
		version, opts = 2, append(opts, kfake.MaxVersions(kversion.V4_0_0()))
	}
	t.Logf("%d brokers, TV%d, %d sessions, timeout %v, expiration %s ms", w.brokers, version, w.size, w.timeout, expiration)
	w.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(w.brokers), txntest.SeedTopics(3, topic),
		txntest.TransactionVersion(version), txntest.KfakeOpts(opts...))
	if kind.isKafka400 {
		door.Of(w.cluster).SkipEpochOnAbort()
	}
	return w
}

func (w *world) intN(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rng.IntN(n)
}

func (w *world) upTo(d time.Duration) time.Duration { return time.Duration(w.intN(int(d))) }

func pick[T any](w *world, values ...T) T { return values[w.intN(len(values))] }

// process is a pool with a network of its own.
type process struct {
	*world
	kit  *testkit.Kit
	pool *txnsession.Pool
}

func (w *world) newProcess() *process {
	w.Helper()
	kit := &testkit.Kit{T: w.T, Seeds: w.cluster.ListenAddrs(), Topic: topic, Dial: testkit.DialerOf(w.T, w.cluster.Opts())}
	kit.NewNet()
	pool, err := txnsession.NewPool(kit.Client(), "p", w.size, txnsession.TransactionTimeout(w.timeout))
	require.NoError(w, err)
	w.Cleanup(func() { _ = pool.Close(context.Background()) })
	return &process{w, kit, pool}
}

// initialize gives each attempt a short deadline.
func (p *process) initialize() {
	p.Helper()
	for {
		err := p.pool.Initialize(p.kit.Within(time.Second))
		if err == nil {
			return
		}
		require.False(p, txnsession.IsFatal(err), "%v", err)
	}
}

var sessionRequests = []kmsg.Key{
	kmsg.InitProducerID, kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn, kmsg.TxnOffsetCommit, kmsg.Produce, kmsg.EndTxn,
	kmsg.DescribeTransactions,
}

// inject applies each action to a share of the process's requests, until heal is called.
func (p *process) inject(actions ...faultnet.Action) (heal func()) {
	var injections []*faultnet.Injection
	for _, action := range actions {
		fault := faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Action: action, Times: faultnet.Forever}
		if action == faultnet.Delay || action == faultnet.CutLate {
			fault.Delay = time.Millisecond + p.upTo(4*time.Second)
		}
		oneIn := pick(p.world, 4, 10, 30)
		fault.Match = func(r faultnet.Request) bool {
			return slices.Contains(sessionRequests, kmsg.Key(r.Key)) && p.intN(oneIn) == 0
		}
		injections = append(injections, p.kit.Net.Inject(fault))
	}
	return func() {
		for _, injection := range injections {
			injection.Remove()
		}
	}
}

// disrupt lets a few outages happen, each shorter or longer than the transaction timeout. Half of them begin just
// when a request is lost.
func (p *process) disrupt() {
	nw := p.kit.Net
	for range 1 + p.intN(3) {
		testkit.Pause(p.upTo(2 * time.Second))
		if p.intN(2) == 0 {
			cut := nw.Inject(faultnet.Fault{
				Key: int16(pick(p.world, sessionRequests...)), Node: faultnet.Any, Action: pick(p.world, faultnet.CutAfter, faultnet.CutBefore),
			})
			_ = cut.WaitHits(p.kit.Within(time.Second), 1) // the callers may send no such request
			testkit.Pause(time.Microsecond)
			cut.Remove()
		}
		length := p.upTo(3 * p.timeout)
		switch p.intN(4) {
		case 0:
			nw.BlackholeAll()
			testkit.Pause(length)
			nw.HealAll()
		case 1:
			node := int32(p.intN(p.brokers))
			require.NoError(p, p.cluster.KillNode(node))
			testkit.Pause(length)
			require.NoError(p, p.cluster.RestartNode(node))
		default:
			nw.DownAll()
			testkit.Pause(length)
			nw.UpAll()
		}
	}
}

// serve runs callers until stop is called.
func (p *process) serve(callers int, longestPause time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for ctx.Err() == nil {
				p.call()
				testkit.Pause(time.Millisecond + p.upTo(longestPause))
			}
		})
	}
	stop = func() {
		cancel()
		running.Wait()
	}
	p.Cleanup(stop)
	return stop
}

var errRollback = errors.New("the caller has changed its mind")

// call is one use of the pool, with a deadline.
func (p *process) call() {
	ctx, cancel := context.WithTimeout(context.Background(), pick(p.world, 20*time.Millisecond, 500*time.Millisecond, 5*time.Second, time.Minute))
	defer cancel()
	if p.intN(3) > 0 {
		_ = p.do(ctx, pick(p.world, nil, nil, nil, errRollback)) // the outcome is recorded
		return
	}
	s, err := p.pool.Acquire(ctx)
	if err != nil {
		return
	}
	defer p.pool.Release(s)
	if p.intN(2) == 0 {
		defer s.Close(ctx)
	}
	if s.Begin(ctx) != nil || p.work(ctx, s, p.newValue()) != nil {
		return
	}
	switch p.intN(12) {
	case 0:
		testkit.Pause(p.timeout + p.upTo(time.Second))
		_ = s.Commit(ctx)
	case 1, 2, 3:
		_ = s.Commit(ctx)
	case 4, 5, 6:
		if s.Abort(ctx) == nil {
			_ = s.Initialize(ctx)
		}
	}
}

// do runs a transaction that ends with result, and records what the pool has reported.
func (p *process) do(ctx context.Context, result error) error {
	value, hasRecord := p.newValue(), false
	err := p.pool.Do(ctx, func(ctx context.Context, s *txnsession.Session) error {
		if hasRecord = p.intN(4) > 0; hasRecord {
			return errors.Join(p.work(ctx, s, value), result)
		}
		return errors.Join(sendOffsets(ctx, s), result)
	})
	if hasRecord && !txnsession.IsOutcomeUnknown(err) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.want[value] = err == nil
	}
	return err
}

func (p *process) work(ctx context.Context, s *txnsession.Session, value string) error {
	out, err := producer.For(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return err
	}
	out.Produce(ctx, &kgo.Record{Topic: topic, Partition: int32(p.intN(3)), Value: []byte(value)}, nil)
	if p.intN(3) == 0 {
		return sendOffsets(ctx, s)
	}
	return out.Flush(ctx)
}

func sendOffsets(ctx context.Context, s *txnsession.Session) error {
	return s.SendOffsets(ctx, map[string]map[int32]kgo.EpochOffset{topic: {0: {Epoch: -1}}}, txnsession.Unfenced("g"))
}

func (w *world) newValue() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.values++
	return fmt.Sprint(w.values)
}

// useEveryID returns nil once the pool has committed with each of its IDs, or else why it has stopped.
func (p *process) useEveryID() error {
	used := make(map[string]bool)
	ctx := p.kit.Within(10 * time.Minute)
	for len(used) < p.size {
		var id string
		err := p.pool.Do(ctx, func(ctx context.Context, s *txnsession.Session) error {
			id = s.TransactionalID()
			return sendOffsets(ctx, s)
		})
		switch {
		case err == nil:
			used[id] = true
		case id == "" && txnsession.IsFatal(err) && p.hasStopped(), ctx.Err() != nil:
			return err
		}
		testkit.Pause(100 * time.Millisecond)
	}
	return nil
}

func (p *process) hasStopped() bool {
	s, err := p.pool.Acquire(p.kit.Ctx())
	p.pool.Release(s)
	return txnsession.IsFatal(err)
}

// requireReportedOutcomes compares the topic with what Do has reported.
func (p *process) requireReportedOutcomes() {
	p.Helper()
	testkit.Pause(2 * p.timeout) // a pool that has stopped may have left a transaction open
	count := make(map[string]int)
	for _, value := range testkit.Values(p.kit.Committed()) {
		count[value]++
	}
	for value, isCommitted := range p.want {
		require.Equal(p, isCommitted, count[value] == 1, "value %s is committed %d times", value, count[value])
		require.LessOrEqual(p, count[value], 1, "value %s", value)
	}
}
