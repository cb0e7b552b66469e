package txnsession_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

// A test on an embedded cluster runs in a bubble of testing/synctest. The clock there advances
// only while every goroutine waits, so the load of the machine cannot expire a timeout, and
// waiting costs no time. A test on a real Kafka runs the same body on the real clock.
//
// A bubble allows neither t.Run nor t.Parallel: call them before the functions below. A test that
// cannot run in a bubble uses onRealClock.

// each runs a test on every kind of cluster.
func each(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	eachBackend(t, func(t *testing.T, b testkit.Backend) { onBackend(t, b, test) })
}

// eachBackend is each for a test whose subtests call onBackend for a cluster of their own.
func eachBackend(t *testing.T, test func(*testing.T, testkit.Backend)) {
	t.Helper()
	for _, b := range testkit.Backends {
		t.Run(b.Name, func(t *testing.T) { test(t, b) })
	}
}

// embedded runs a test on embedded clusters with TV2 and TV0.
func embedded(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	t.Run("TV2", func(t *testing.T) { onTV2(t, test) })
	t.Run("TV0", func(t *testing.T) { onTV0(t, test) })
}

// onBackend runs a test on a cluster of a kind. It skips the test where there is none.
func onBackend(t *testing.T, b testkit.Backend, test func(*testing.T, *kit)) {
	t.Helper()
	switch {
	case b.Kafka != nil:
		k := start(b.Start(t, 4), nil)
		k.mark, k.old = kafkatest.UniqueID(t)+"-", b.TV0
		test(t, k)
	case b.TV0:
		onTV0(t, test)
	default:
		onTV2(t, test)
	}
}

// onKafka runs a test on a real Kafka that other tests share.
func onKafka(t *testing.T, spec kafkatest.Spec, test func(*testing.T, *kit)) {
	t.Helper()
	t.Run(spec.String(), func(t *testing.T) { onBackend(t, testkit.Backend{Kafka: &spec}, test) })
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

// onTV2 runs a test on a new embedded cluster, which has TV2 unless opts say otherwise.
func onTV2(t *testing.T, test func(*testing.T, *kit), opts ...txntest.Opt) {
	t.Helper()
	inBubble(t, test, func(t *testing.T) *kit { return start(inMemory(t, opts...)) })
}

// onTV0 runs a test on a new embedded cluster with TV0.
func onTV0(t *testing.T, test func(*testing.T, *kit), opts ...txntest.Opt) {
	t.Helper()
	onTV2(t, func(t *testing.T, k *kit) {
		k.old = true
		test(t, k)
	}, append(opts, txntest.TransactionVersion(0))...)
}

// withHeartbeats runs a test on a new embedded cluster with TxnHeartbeat. The clients have a long
// backoff, so that minutes without a network take few retries.
func withHeartbeats(t *testing.T, test func(*testing.T, *kit), opts ...txntest.Opt) {
	t.Helper()
	inBubble(t, test, func(t *testing.T) *kit {
		on, c := inMemory(t, append([]txntest.Opt{txntest.KIP1309()}, opts...)...)
		on.Net.RegisterRequest(func() kmsg.Request { return wire.NewTxnHeartbeatRequest() })
		return startWithBackoff(on, c, 250*time.Millisecond)
	})
}

// onKfake runs a test on kfake without the additions of txntest.
func onKfake(t *testing.T, test func(*testing.T, *kit), opts ...kfake.Opt) {
	t.Helper()
	inBubble(t, test, func(t *testing.T) *kit {
		c, dial := kfakeInMemory(t, append([]kfake.Opt{kfake.SeedTopics(4, topic)}, opts...)...)
		return start(dialing(t, c.ListenAddrs(), dial), nil)
	})
}

// onRealClock runs a test outside a bubble, on a new embedded cluster that listens on TCP.
func onRealClock(t *testing.T, reason string, test func(*testing.T, *kit), opts ...txntest.Opt) {
	t.Helper()
	t.Log("on the real clock:", reason)
	c := newCluster(t, opts...)
	test(t, start(testkit.New(t, c.ListenAddrs(), topic), c))
}

// anotherCluster returns a kit on a second embedded cluster in the bubble of k.
func (k *kit) anotherCluster(opts ...txntest.Opt) *kit {
	k.Helper()
	other := start(inMemory(k.T, opts...))
	other.bubble = true
	return other
}

// step runs a part of a test that shares k with the other parts. It is a subtest, except in a
// bubble, where only the log can name it.
func (k *kit) step(name string, part func(*testing.T)) {
	k.Helper()
	if !k.bubble {
		k.Run(name, part)
		return
	}
	k.Log(name)
	part(k.T)
}

// tick advances the clock of a bubble by a millisecond. A loop that retries without it keeps the
// clock still, so the heartbeat or timeout that would end the loop never happens.
func (k *kit) tick() {
	if k.bubble {
		time.Sleep(time.Millisecond) // the bubble's clock
	}
}

func inBubble(t *testing.T, test func(*testing.T, *kit), newKit func(*testing.T) *kit) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t)
		k.bubble = true
		test(t, k)
	})
}

func newCluster(t *testing.T, opts ...txntest.Opt) *txntest.Cluster {
	t.Helper()
	return txntest.NewCluster(t, append([]txntest.Opt{txntest.NumBrokers(1), txntest.SeedTopics(4, topic)}, opts...)...)
}

func inMemory(t *testing.T, opts ...txntest.Opt) (*testkit.Kit, *txntest.Cluster) {
	t.Helper()
	c := newCluster(t, append([]txntest.Opt{txntest.InMemory()}, opts...)...)
	return dialing(t, c.ListenAddrs(), testkit.DialerOf(t, c.Opts())), c
}

func kfakeInMemory(t *testing.T, opts ...kfake.Opt) (*kfake.Cluster, faultnet.DialFunc) {
	t.Helper()
	var network kfake.VirtualNetwork
	c, err := kfake.NewCluster(append([]kfake.Opt{kfake.NumBrokers(1), kfake.ListenFn(network.Listen)}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c, network.DialContext
}

// dialing returns a testkit.Kit whose clients all connect through dial.
func dialing(t *testing.T, seeds []string, dial faultnet.DialFunc) *testkit.Kit {
	on := &testkit.Kit{T: t, Seeds: seeds, Topic: topic, Dial: dial}
	on.NewNet()
	return on
}

func start(on *testkit.Kit, c *txntest.Cluster) *kit {
	on.Helper()
	return startWithBackoff(on, c, 5*time.Millisecond)
}

func startWithBackoff(on *testkit.Kit, c *txntest.Cluster, backoff time.Duration) *kit {
	on.Helper()
	k := &kit{Kit: on, cluster: c, backoff: backoff}
	k.before30 = on.Lacks(kafkatest.DescribeTransactions)
	k.nc, k.raw = k.client(), k.kgo()
	return k
}
