// Package recipetest holds what the tests of the recipes share. The recipes themselves do not need it.
package recipetest

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// Env is an embedded cluster with a producer for the input.
type Env struct {
	*txntest.Cluster
	t     *testing.T
	input *kgo.Client
}

// New starts a cluster that lives as long as the test.
func New(t *testing.T, opts ...txntest.Opt) *Env {
	t.Helper()
	cluster := txntest.NewCluster(t, opts...)
	input, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	t.Cleanup(input.Close)
	return &Env{cluster, t, input}
}

// Start runs a service with its own client until stop is called or the test ends.
func (e *Env) Start(run func(context.Context, *netclient.Client) error) (stop func()) {
	nc, err := e.NewClient()
	require.NoError(e.t, err)
	ctx, cancel := context.WithCancel(e.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		defer nc.Close()
		assert.NoError(e.t, run(ctx, nc))
	})
	stop = func() { cancel(); running.Wait() }
	e.t.Cleanup(stop)
	return stop
}

// Network returns a network to the cluster that a test can break.
func (e *Env) Network() *faultnet.Net {
	dial := e.input.OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error))
	network := faultnet.New(faultnet.WithDialer(dial), faultnet.WithoutLog())
	e.t.Cleanup(network.Close)
	return network
}

// StartKillable is Start for a service that ends like a killed process: no cleanup of it reaches a broker.
func (e *Env) StartKillable(run func(context.Context, *netclient.Client) error) (kill func()) {
	network := e.Network()
	nc, err := e.NewClient(kgo.Dialer(network.Dial))
	require.NoError(e.t, err)
	ctx, cancel := context.WithCancel(e.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		defer nc.Close()
		if err := run(ctx, nc); ctx.Err() == nil {
			assert.NoError(e.t, err)
		}
	})
	e.t.Cleanup(running.Wait)
	return func() { network.DownAll(); cancel() }
}

// Produce writes a record.
func (e *Env) Produce(r *kgo.Record) {
	require.NoError(e.t, e.input.ProduceSync(e.t.Context(), r).FirstErr())
}

// Write produces a record for each value.
func (e *Env) Write(topic, key string, values ...string) {
	for _, v := range values {
		e.Produce(&kgo.Record{Topic: topic, Key: []byte(key), Value: []byte(v)})
	}
}

// Records returns the committed records of a topic.
func (e *Env) Records(topic string) []*kgo.Record {
	records, err := e.ReadCommitted(e.t.Context(), topic)
	require.NoError(e.t, err)
	return records
}

// Values returns the committed values of a topic.
func (e *Env) Values(topic string) (values []string) {
	for _, r := range e.Records(topic) {
		values = append(values, string(r.Value))
	}
	return values
}

// Await waits until a topic has at least n committed records, and returns all of its values.
func (e *Env) Await(topic string, n int) []string {
	e.t.Helper()
	for began := time.Now(); len(e.Records(topic)) < n; <-time.After(100 * time.Millisecond) {
		require.Less(e.t, time.Since(began), 2*time.Minute, "waiting for %d records in %s", n, topic)
	}
	return e.Values(topic)
}

// Client returns a kgo client that lives as long as the test.
func (e *Env) Client(opts ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(append(e.Opts(), opts...)...)
	require.NoError(e.t, err)
	e.t.Cleanup(cl.Close)
	return cl
}

// AbortOnce makes a loop abort its next transaction, as when the group has moved on.
func (e *Env) AbortOnce() {
	fault := e.Inject(txntest.Fault{
		Key: int16(kmsg.TxnOffsetCommit), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.IllegalGeneration.Code,
	})
	e.t.Cleanup(func() { assert.Equal(e.t, 1, fault.Hits(), "aborted transactions") })
}

// HTTPClient returns a client that calls h without a socket, so that it works with testing/synctest.
func HTTPClient(h http.Handler) *http.Client { return &http.Client{Transport: transport{h}} }

type transport struct{ http.Handler }

func (t transport) RoundTrip(req *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	t.ServeHTTP(w, req)
	return w.Result(), nil
}
