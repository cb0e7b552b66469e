// Package bubble runs a test inside testing/synctest, where waiting takes no real time. An [Env] is a cluster in
// memory with the topics that the manual's examples use. A test that needs a network with faults, or shares its
// helpers with tests on a real Kafka, uses [WithKit] instead.
package bubble

import (
	"context"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// Pass advances the bubble's clock by d, and waits until all other goroutines are blocked again.
func Pass(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // the bubble's clock
	synctest.Wait()
}

// Env is a cluster and a client for one test. Both are closed when the test finishes.
type Env struct {
	T       *testing.T
	Cluster *txntest.Cluster
	Client  *netclient.Client
}

// silent is a logger for the warnings that a test causes on purpose, which would bury its failure.
var silent = kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelNone, nil))

// Run calls test in a new bubble. The cluster has the topics orders, payments, bills, invoices, bad-orders and
// orders-unreadable, with one partition each.
func Run(t *testing.T, test func(*testing.T, *Env), opts ...txntest.Opt) {
	synctest.Test(t, func(t *testing.T) {
		topics := txntest.SeedTopics(1, "orders", "payments", "bills", "invoices", "bad-orders", "orders-unreadable")
		cluster := txntest.NewCluster(t, slices.Concat(opts, []txntest.Opt{txntest.InMemory(), topics})...)
		nc, err := cluster.NewClient(silent)
		require.NoError(t, err)
		t.Cleanup(nc.Close)
		test(t, &Env{t, cluster, nc})
	})
}

// WithKit calls test in a new bubble, with a kit on a cluster that has only what opts give it. The kit's Topic is "t".
func WithKit(t *testing.T, test func(*testkit.Kit, *txntest.Cluster), opts ...txntest.Opt) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, slices.Concat(opts, []txntest.Opt{txntest.InMemory()})...)
		k := &testkit.Kit{T: t, Seeds: cluster.ListenAddrs(), Topic: "t", Dial: testkit.DialerOf(t, cluster.Opts())}
		k.NewNet()
		test(k, cluster)
	})
}

// FollowedAndIgnored runs test once with a rule of the manual followed, and once with that rule ignored.
func FollowedAndIgnored(t *testing.T, test func(t *testing.T, e *Env, isFollowed bool), opts ...txntest.Opt) {
	for name, isFollowed := range map[string]bool{"followed": true, "ignored": false} {
		t.Run(name, func(t *testing.T) {
			Run(t, func(t *testing.T, e *Env) { test(t, e, isFollowed) }, opts...)
		})
	}
}

// IfFollowed returns the value for the run that follows the rule, or for the run that ignores it.
func IfFollowed[T any](isFollowed bool, followed, ignored T) T {
	if isFollowed {
		return followed
	}
	return ignored
}

// Within returns a context that is done after d.
func (e *Env) Within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(e.T.Context(), d)
	e.T.Cleanup(cancel)
	return ctx
}

// Kgo returns a franz-go client that is closed after the test.
func (e *Env) Kgo(opts ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(append(e.Cluster.Opts(), opts...)...)
	require.NoError(e.T, err)
	e.T.Cleanup(cl.Close)
	return cl
}
