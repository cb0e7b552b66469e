package txnloop_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

// process is a loop with a network, a netclient, a log and hooks of its own.
type process struct {
	*txnloop.Loop

	k      *kit
	net    *faultnet.Net
	nc     *netclient.Client
	cancel context.CancelFunc
	ended  chan struct{}
	err    error
	log    testkit.Log

	mu       sync.Mutex
	commits  []txnloop.Commit
	failures []txnloop.Failure
}

func (k *kit) process() *process {
	dial := k.raw.OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error))
	p := &process{k: k, net: faultnet.New(faultnet.WithDialer(dial)), ended: make(chan struct{})}
	k.Cleanup(p.net.Close)
	p.nc = k.client(kgo.Dialer(p.net.Dial), kgo.WithLogger(&p.log), netclient.WithHooks(p))
	return p
}

func (k *kit) run(h txnloop.Handler, opts ...txnloop.Opt) *process {
	return k.process().run(k.source(), h, opts...)
}

func (p *process) run(in txnloop.Source, h txnloop.Handler, opts ...txnloop.Opt) *process {
	return p.create(in, h, opts...).start()
}

func (p *process) create(in txnloop.Source, h txnloop.Handler, opts ...txnloop.Opt) *process {
	var err error
	p.Loop, err = txnloop.New(p.nc, in, h, opts...)
	require.NoError(p.k, err)
	return p
}

func (p *process) start() *process {
	ctx, cancel := context.WithCancel(context.Background())
	p.cancel = cancel
	go func() {
		defer close(p.ended)
		p.err = p.Run(ctx)
	}()
	p.k.Cleanup(func() {
		if err := p.stop(); p.k.Failed() {
			p.k.Logf("Run: %v, %+v\n%s", err, p.Stats(), strings.Join(p.said(""), "\n"))
		}
	})
	return p
}

func (p *process) stop() error {
	p.cancel()
	return p.wait()
}

func (p *process) wait() error {
	select {
	case <-p.ended:
	case <-time.After(90 * time.Second):
		require.Fail(p.k, "Run does not return")
	}
	return p.err
}

func (p *process) inject(key kmsg.Key, a faultnet.Action, times int, code int16) *faultnet.Injection {
	return p.net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Action: a, Times: times, Code: code, Match: sparesClaimLogNotes})
}

// sparesClaimLogNotes limits a fault of Produce to transactions. A member's first write is its baseline.
func sparesClaimLogNotes(r faultnet.Request) bool {
	if r.Key != int16(kmsg.Produce) {
		return true
	}
	req, err := r.Decode()
	return err == nil && req.(*kmsg.ProduceRequest).TransactionID != nil
}

// said returns the warnings that contain text.
func (p *process) said(text string) []string { return p.log.Lines(text) }

func (p *process) OnLoopCommit(c txnloop.Commit) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.commits = append(p.commits, c)
}

func (p *process) OnLoopFailure(f txnloop.Failure) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failures = append(p.failures, f)
}

// failed returns what HookFailure has received for an operation.
func (p *process) failed(op string) []txnloop.Failure {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.failures), func(f txnloop.Failure) bool { return f.Op != op })
}

func (p *process) awaitFailure(op string) txnloop.Failure {
	p.k.Helper()
	p.k.eventually("a failure of "+op+" is reported", func() bool { return len(p.failed(op)) > 0 })
	return p.failed(op)[0]
}

// runWarm runs h for each record, in a loop that has finished a first record quickly. In a share group, it therefore locks
// many of the next.
func (k *kit) runWarm(h txnloop.Handler, opts ...txnloop.Opt) *process {
	k.produce(1)
	var isWarm atomic.Bool
	p := k.run(oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		if !isWarm.Swap(true) {
			return k.mirror(ctx, tx, recs)
		}
		return h(ctx, tx, recs)
	}), opts...)
	p.awaitRecords(1)
	return p
}

func (p *process) awaitRecords(n int) {
	p.k.Helper()
	p.k.eventually(fmt.Sprint(n, " records are committed"), func() bool { return p.Stats().Records >= int64(n) })
}

// awaitPartitions waits until the process has positions in exactly n partitions.
func (p *process) awaitPartitions(n int) {
	p.k.Helper()
	p.k.eventually(fmt.Sprint(n, " partitions are assigned"), func() bool {
		st := p.Status()
		return st.Ready && len(st.Partitions) == n
	})
}

// callLog records the calls of handlers when they return.
type callLog struct {
	mu    sync.Mutex
	calls []loggedCall
}

type loggedCall struct {
	numbers []int
	isProbe bool
	err     error
}

func (l *callLog) wrap(h txnloop.Handler) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		c := loggedCall{isProbe: tx.IsProbe()}
		for _, r := range recs {
			c.numbers = append(c.numbers, number(r))
		}
		c.err = h(ctx, tx, recs)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.calls = append(l.calls, c)
		return c.err
	}
}

func (l *callLog) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.calls)
}

func (l *callLog) numbers(include func(loggedCall) bool) (numbers []int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.calls {
		if include(c) {
			numbers = append(numbers, c.numbers...)
		}
	}
	return numbers
}

func (l *callLog) all() []int    { return l.numbers(func(loggedCall) bool { return true }) }
func (l *callLog) probed() []int { return l.numbers(func(c loggedCall) bool { return c.isProbe }) }
func (l *callLog) succeeded() []int {
	return l.numbers(func(c loggedCall) bool { return c.err == nil })
}
