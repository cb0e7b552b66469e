package shareconsumer_test

import (
	"flag"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

// TestMain runs more tests at a time than there are cores: those on a real Kafka mostly wait for
// a lock, a heartbeat or a broker.
func TestMain(m *testing.M) {
	flag.Parse()
	if parallel := flag.Lookup("test.parallel"); parallel.Value.String() == parallel.DefValue {
		_ = parallel.Value.Set("6")
	}
	slog.SetDefault(slog.New(slog.DiscardHandler)) // the failures that tests cause would bury a test's own
	goleak.VerifyTestMain(kafkatest.Main(m))
}

var backends = []testkit.Backend{
	testkit.Embedded,
	{Name: "kafka " + kafkatest.Version(), Kafka: new(kafkatest.Latest())},
	{Name: "kafka 4.1", Kafka: new(kafkatest.Kafka41())},
}

// on runs a test on one kind of cluster, in parallel with other tests. An embedded cluster gets
// opts, and runs in a synctest bubble. There the clock advances only while all goroutines are
// blocked, so waiting costs no time, and no lock expires because the machine is busy.
//
// The bubble has its own testing.T, which is in the kit. The test must not use t.
func on(t *testing.T, b testkit.Backend, test func(*kit), opts ...txntest.Opt) {
	t.Helper()
	t.Parallel()
	if b.Kafka != nil {
		test(sharedKafkaKit(t, b))
		return
	}
	synctest.Test(t, func(t *testing.T) { test(inMemoryKit(t, opts...)) })
}

// onOwn is on, except that a real Kafka is started for this test, with overrides in its
// server.properties.
func onOwn(t *testing.T, b testkit.Backend, overrides string, test func(*kit), opts ...txntest.Opt) {
	t.Helper()
	if b.Kafka == nil {
		on(t, b, test, opts...)
		return
	}
	t.Parallel()
	kafkatest.Needs(t, kafkatest.ShareGroups)
	spec := *b.Kafka
	spec.Overrides = overrides
	test(kafkaKit(t, b, kafkatest.Own(t, spec)))
}

// onRealClock runs a test on an embedded cluster with TCP sockets and without a bubble. Such a
// test depends on the machine's load, so it must say why it cannot use on.
func onRealClock(t *testing.T, why string, test func(*kit), opts ...txntest.Opt) {
	t.Helper()
	t.Parallel()
	t.Log("on the real clock:", why)
	k := embeddedKit(t, opts...)
	k.NewNet()
	k.start()
	test(k)
}

// waitsForAMutex is a reason for onRealClock.
const waitsForAMutex = "the test fails by a timeout if a call waits for a mutex, and that wait would stop a bubble's clock"

// embedded runs a test on an embedded cluster whose locks expire under a transaction.
func embedded(t *testing.T, test func(*kit), opts ...txntest.Opt) {
	t.Helper()
	on(t, testkit.Embedded, test, append([]txntest.Opt{txntest.KIP1289(txntest.LocksExpire)}, opts...)...)
}

// follower is embedded with clients that follow the cluster's clock when it is advanced.
func follower(t *testing.T, test func(*kit), opts ...txntest.Opt) {
	t.Helper()
	embedded(t, func(k *kit) {
		k.follow()
		test(k)
	}, opts...)
}

// each runs a test on every kind of cluster. The embedded one gets opts.
func each(t *testing.T, test func(*kit), opts ...txntest.Opt) {
	t.Helper()
	t.Parallel()
	for _, b := range backends {
		t.Run(b.Name, func(t *testing.T) { on(t, b, test, opts...) })
	}
}

// quickInterval is the heartbeat interval in eachQuick, and quickSession the session timeout.
const (
	quickInterval = 500 * time.Millisecond
	quickSession  = 5 * time.Second
)

// eachQuick is each with a group that notices soon what has changed.
func eachQuick(t *testing.T, test func(*kit)) {
	t.Helper()
	interval, session := fmt.Sprint(quickInterval.Milliseconds()), fmt.Sprint(quickSession.Milliseconds())
	each(t, func(k *kit) {
		if k.Kafka != nil {
			k.config("share.heartbeat.interval.ms", interval)
			k.config("share.session.timeout.ms", session)
		}
		test(k)
	}, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{
		"group.share.heartbeat.interval.ms": interval, "group.share.session.timeout.ms": session,
	})))
}

var lockModes = map[string]txntest.LockMode{"locks expire": txntest.LocksExpire, "locks held": txntest.LocksHeld}

// modes runs a test in both lock modes of the embedded cluster.
func modes(t *testing.T, test func(*kit)) {
	t.Helper()
	eachMode(t, func(k *kit, _ txntest.LockMode) { test(k) })
}

// eachMode runs a test in both lock modes, on a cluster with options of its own.
func eachMode(t *testing.T, test func(*kit, txntest.LockMode), opts ...txntest.Opt) {
	t.Helper()
	t.Parallel()
	for name, mode := range lockModes {
		t.Run(name, func(t *testing.T) {
			on(t, testkit.Embedded, func(k *kit) { test(k, mode) }, append([]txntest.Opt{txntest.KIP1289(mode)}, opts...)...)
		})
	}
}

// embeddedKit starts an embedded cluster, and returns a kit without a network or clients.
func embeddedKit(t *testing.T, opts ...txntest.Opt) *kit {
	t.Helper()
	const topic = "t"
	emb := txntest.NewCluster(t, append([]txntest.Opt{txntest.NumBrokers(1), txntest.SeedTopics(partitions, topic)}, opts...)...)
	return &kit{emb: emb, Kit: &testkit.Kit{T: t, Backend: testkit.Embedded, Seeds: emb.ListenAddrs(), Topic: topic}}
}

// inMemoryKit returns a kit on a new embedded cluster. t is that of a bubble.
func inMemoryKit(t *testing.T, opts ...txntest.Opt) *kit {
	t.Helper()
	k := embeddedKit(t, append([]txntest.Opt{txntest.InMemory()}, opts...)...)
	k.Dial = testkit.DialerOf(t, k.emb.Opts())
	k.NewNet()
	k.start()
	return k
}

func sharedKafkaKit(t *testing.T, b testkit.Backend) *kit {
	t.Helper()
	kafkatest.Needs(t, kafkatest.ShareGroups)
	return kafkaKit(t, b, kafkatest.Shared(t, *b.Kafka))
}

func kafkaKit(t *testing.T, b testkit.Backend, c *kafkatest.Cluster) *kit {
	t.Helper()
	k := &kit{Kit: testkit.On(t, c, partitions)}
	k.Backend = b
	k.start()
	return k
}
