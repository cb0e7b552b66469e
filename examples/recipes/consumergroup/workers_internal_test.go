package main

import (
	"context"
	"io"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

const moment = 5 * time.Second // enough to join the group and to commit

// worker is a running process with a network of its own, on an embedded cluster or on Kafka.
type worker struct {
	network *faultnet.Net
	calls   atomic.Int32
	cancel  context.CancelFunc
	done    chan struct{}
	err     error // of run
}

func start(t *testing.T, network *faultnet.Net, connection []kgo.Opt, name string, bill billFunc) *worker {
	connection = slices.Concat(connection, []kgo.Opt{kgo.Dialer(network.Dial), kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelNone, nil))})
	nc, err := netclient.New(connection...)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	w := &worker{network: network, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(w.done)
		defer nc.Close()
		w.err = run(ctx, nc, connection, name, func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			w.calls.Add(1)
			return bill(ctx, r)
		})
	}()
	t.Cleanup(func() { <-w.done })
	return w
}

func (w *worker) stop() error {
	w.cancel()
	<-w.done
	return w.err
}

func (w *worker) hasExited() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

// kill ends the worker so that no cleanup reaches a broker.
func (w *worker) kill() {
	w.network.DownAll()
	w.cancel()
}

// env is a cluster inside testing/synctest. Its orders share keys, so a test also checks the order of their bills.
type env struct {
	*recipetest.Env
	t      *testing.T
	orders []string
}

func withEnv(t *testing.T, test func(*testing.T, *env)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, &env{t: t, Env: recipetest.New(t, txntest.InMemory(), txntest.NumBrokers(1),
			txntest.SeedTopics(4, "orders"), txntest.SeedTopics(1, "bills", "bad-orders"))})
	})
}

func (e *env) start(name string, bill billFunc) *worker {
	return start(e.t, e.Network(), e.Opts(), name, bill)
}

// order writes n orders with eight keys, which reach all partitions.
func (e *env) order(n int) {
	for range n {
		value := strconv.Itoa(len(e.orders))
		e.Write("orders", strconv.Itoa(len(e.orders)%8), value)
		e.orders = append(e.orders, value)
	}
}

func (e *env) requireOneBillEach() {
	e.t.Helper()
	requireOneBillEach(e.t, e.orders, e.Records("bills"))
}

// requireOneBillEach checks that each order has one bill, and that the bills of each key are in order.
func requireOneBillEach(t *testing.T, orders []string, bills []*kgo.Record) {
	t.Helper()
	var values []string
	last := make(map[string]int)
	for _, r := range bills {
		values = append(values, string(r.Value))
	}
	require.ElementsMatch(t, orders, values)
	for _, r := range bills {
		n, err := strconv.Atoi(string(r.Value))
		require.NoError(t, err)
		require.GreaterOrEqual(t, n, last[string(r.Key)], "the order of key %s", r.Key)
		last[string(r.Key)] = n
	}
}

func (e *env) inject(key kmsg.Key, f txntest.Fault) *txntest.Injection {
	f.Key, f.Node = int16(key), txntest.AnyNode
	injection := e.Inject(f)
	e.t.Cleanup(func() { assert.Positive(e.t, injection.Hits()) })
	return injection
}
