package publishtest_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const (
	clockLayout = "04:05.000"
	// patience is the simulated time after which a step counts as hanging.
	patience = 5 * time.Minute
)

// world is the cluster of one seed, and the history of its calls.
type world struct {
	*testing.T
	plan      plan
	rng       *rand.Rand // only for the test's own goroutine
	cluster   *txntest.Cluster
	processes []*process
	log       testkit.Log
	events    tally
	waveBegun [waves]chan struct{}
	isLossy   atomic.Bool    // the networks lose requests and responses
	running   sync.WaitGroup // the callers, and the replacement of the first publisher

	isCloseHasty bool // Close has given the running calls too little time; read after running.Wait

	mu    sync.Mutex
	calls []*call // in the order in which they have returned
}

func newWorld(t *testing.T, seed uint64, events tally) *world {
	t.Helper()
	w := &world{T: t, rng: rand.New(rand.NewPCG(seed, 0)), events: events}
	w.plan = drawPlan(w.rng)
	t.Logf("%+v", w.plan)
	w.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(w.plan.Brokers),
		txntest.SeedTopics(partitions, topics...), txntest.TransactionVersion(w.plan.Version))
	for i := range w.waveBegun {
		w.waveBegun[i] = make(chan struct{})
	}
	t.Cleanup(w.running.Wait)
	t.Cleanup(w.explainFailure)
	return w
}

func (w *world) notef(format string, args ...any) {
	w.Helper()
	w.Log(time.Now().Format(clockLayout), fmt.Sprintf(format, args...))
}

func (w *world) remember(c *call) {
	if testkit.IsRepeated() {
		w.Log(c, c.positions)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.calls = append(w.calls, c)
}

// awaitCallers fails the test if a goroutine of w.running hangs.
func (w *world) awaitCallers() {
	w.Helper()
	done := make(chan struct{})
	go func() {
		w.running.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(patience):
		w.Fatal("a call hangs although the cluster is healthy")
	}
}

// phase is how far the replacement of a process has come.
type phase int32

const (
	serving    phase = iota
	stopping         // it is being closed, or has been killed
	challenged       // its successor has begun to initialize
	replaced         // its successor has initialized
)

// process is a publisher with a network of its own.
type process struct {
	*world
	name  string
	net   *faultnet.Net
	pub   *publisher.Publisher
	meter *meter
	phase atomic.Int32
}

func (w *world) newProcess(name string) *process {
	w.Helper()
	kit := &testkit.Kit{T: w.T, Seeds: w.cluster.ListenAddrs(), Dial: testkit.DialerOf(w.T, w.cluster.Opts())}
	kit.NewNet()
	w.injectLosses(kit.Net)
	meter := newMeter()
	nc := kit.Client(netclient.WithHooks(panickingHook{}, meter), kgo.WithLogger(&w.log))
	pub, err := publisher.New(nc, "p", w.plan.publisherOpts()...)
	require.NoError(w, err)
	w.Cleanup(func() { _ = pub.Close(context.Background()) })
	p := &process{world: w, name: name, net: kit.Net, pub: pub, meter: meter}
	w.processes = append(w.processes, p)
	return p
}

// initialize retries until the publisher is ready, has stopped, or the test is over.
func (p *process) initialize() error {
	for {
		err := p.pub.Initialize(p.Context())
		isFinal := err == nil || txnsession.IsFatal(err) || p.Context().Err() != nil
		if isFinal {
			return err
		}
		testkit.Pause(100 * time.Millisecond)
	}
}

// startCallers starts the goroutines that publish in each wave from firstWave on.
func (p *process) startCallers(rng *rand.Rand, firstWave int) {
	for i := range p.plan.Callers {
		own := fork(rng)
		p.running.Go(func() { p.runCaller(own, fmt.Sprint(p.name, i), firstWave) })
	}
}

func (p *process) runCaller(rng *rand.Rand, caller string, firstWave int) {
	for wave := firstWave; wave < waves; wave++ {
		select {
		case <-p.waveBegun[wave]:
		case <-p.Context().Done():
			return
		}
		for i := range 1 + rng.IntN(2) {
			testkit.Pause(upTo(rng, p.plan.Latency))
			p.publish(p.plan.drawCall(rng, caller, fmt.Sprint(caller, "-", wave, "-", i)))
		}
	}
}

// handOver makes p meet the plan's fate in the middle of the current wave, and starts its successor.
func (p *process) handOver(rng *rand.Rand, successor *process) {
	p.awaitMidWave(rng)
	p.notef("the publisher is %s", p.plan.Fate)
	if p.plan.Fate != takenOver {
		p.stop(rng)
	}
	p.phase.Store(int32(challenged))
	if !assert.NoError(p, successor.initialize()) {
		return
	}
	p.phase.Store(int32(replaced))
	p.notef("the successor is ready")
	successor.startCallers(rng, p.plan.FateWave)
}

// stop closes or kills the publisher. A killed one can send nothing more, but what it reports must still be true.
func (p *process) stop(rng *rand.Rand) {
	p.phase.Store(int32(stopping))
	limit := pick(rng, 0, p.plan.Latency, time.Minute, time.Minute)
	closePublisher := func() {
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		err := p.pub.Close(ctx)
		p.notef("Close within %v: %v", limit, err)
	}
	if p.plan.Fate == killed {
		p.net.Close()
		p.running.Go(closePublisher)
		return
	}
	p.isCloseHasty = limit < time.Minute
	closePublisher()
}
