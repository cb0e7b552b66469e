package testkit

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// Backend is a kind of cluster that tests run on.
type Backend struct {
	Name  string
	TV0   bool
	Kafka *kafkatest.Spec // nil: kfake
}

// The two kfake backends, and the list of all backends.
var (
	Embedded    = Backend{Name: "embedded"}
	EmbeddedTV0 = Backend{Name: "embedded TV0", TV0: true}
	Backends    = backends()
)

func backends() []Backend {
	all, name := []Backend{Embedded, EmbeddedTV0}, "kafka "+kafkatest.Version()
	if kafkatest.Latest().Has(kafkatest.TV2) {
		all = append(all, Backend{Name: name, Kafka: new(kafkatest.Latest())})
	}
	return append(all,
		Backend{Name: name + " TV0", TV0: true, Kafka: new(kafkatest.TV0())},
		Backend{Name: "kafka 3.9", TV0: true, Kafka: new(kafkatest.Kafka39())},
	)
}

// Kit is a cluster and a topic for one test, with a fault-injecting network between the
// cluster and this module's clients. Everything is cleaned up when the test finishes.
type Kit struct {
	*testing.T

	Backend Backend
	Fake    *kfake.Cluster     // nil on a real Kafka
	Kafka   *kafkatest.Cluster // nil on kfake
	Seeds   []string
	Topic   string
	Net     *faultnet.Net
	Dial    faultnet.DialFunc // reaches an in-memory cluster; nil means TCP
}

// Start returns a kit on a cluster of this kind. A real one is shared with other tests; opts
// are for kfake.
func (b Backend) Start(t *testing.T, partitions int, opts ...kfake.Opt) *Kit {
	t.Helper()
	if b.Kafka != nil {
		k := On(t, kafkatest.Shared(t, *b.Kafka), partitions)
		k.Backend = b
		return k
	}
	const topic = "t"
	opts = append([]kfake.Opt{kfake.NumBrokers(1), kfake.SeedTopics(int32(partitions), topic)}, opts...)
	if b.TV0 {
		opts = append(opts, kfake.MaxVersions(kversion.V3_9_0()))
	}
	c, err := kfake.NewCluster(opts...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	k := New(t, c.ListenAddrs(), topic)
	k.Backend, k.Fake = b, c
	return k
}

// New returns a kit on a cluster that the caller has started.
func New(t *testing.T, seeds []string, topic string) *Kit {
	t.Helper()
	k := &Kit{T: t, Seeds: seeds, Topic: topic}
	k.NewNet()
	return k
}

// On returns a kit with a new topic on a real Kafka.
func On(t *testing.T, c *kafkatest.Cluster, partitions int) *Kit {
	t.Helper()
	k := New(t, c.Seeds(), kafkatest.Topic(t, c, partitions))
	k.Kafka = c
	return k
}

// Needs skips the test on a real Kafka if the chosen release lacks one of the features.
func (k *Kit) Needs(features ...kafkatest.Feature) {
	k.Helper()
	if k.Kafka != nil {
		kafkatest.Needs(k, features...)
	}
}

// Lacks reports whether the test runs on a real Kafka whose release lacks the feature.
func (k *Kit) Lacks(feature kafkatest.Feature) bool {
	return k.Kafka != nil && !k.Kafka.Spec().Has(feature)
}

// NewNet replaces the network for clients created from now on.
func (k *Kit) NewNet(opts ...faultnet.Option) {
	if k.Dial != nil {
		opts = append(opts, faultnet.WithDialer(k.Dial))
	}
	k.Net = faultnet.New(opts...)
	k.Cleanup(k.Net.Close)
}

// Ctx returns a context whose timeout is far longer than a test should take.
func (k *Kit) Ctx() context.Context { return k.Within(2 * time.Minute) }

// Within returns a context with a timeout.
func (k *Kit) Within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	k.Cleanup(cancel)
	return ctx
}

// Client returns a netclient on the network, as another process would have.
func (k *Kit) Client(opts ...kgo.Opt) *netclient.Client {
	k.Helper()
	nc, err := netclient.New(append([]kgo.Opt{kgo.SeedBrokers(k.Seeds...), kgo.Dialer(k.Net.Dial)}, opts...)...)
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	return nc
}

// Kgo returns a franz-go client that bypasses k.Net. On a secured cluster it authenticates as
// the super user.
func (k *Kit) Kgo(opts ...kgo.Opt) *kgo.Client {
	k.Helper()
	cl, err := kgo.NewClient(append(k.opts(), opts...)...)
	require.NoError(k, err)
	k.Cleanup(cl.Close)
	return cl
}

func (k *Kit) opts() []kgo.Opt {
	opts := []kgo.Opt{kgo.SeedBrokers(k.Seeds...), kgo.DisableClientMetrics(), kgo.MetadataMinAge(10 * time.Millisecond)}
	if k.Dial != nil {
		opts = append(opts, kgo.Dialer(k.Dial))
	}
	if k.Kafka != nil {
		opts = append(opts, k.Kafka.Opts()...)
	}
	return opts
}

// Session returns a session that is closed after the test.
func (k *Kit) Session(nc *netclient.Client, id string, opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	s, err := txnsession.New(nc, id, opts...)
	require.NoError(k, err)
	k.Cleanup(func() { _ = s.Close(context.Background()) })
	return s
}

// Committed waits for the markers and returns the topic's records that a read_committed
// consumer sees.
func (k *Kit) Committed() []*kgo.Record {
	k.Helper()
	k.AwaitMarkers()
	return k.Visible()
}

// Visible returns the records of the topic that a read_committed consumer sees now.
func (k *Kit) Visible() []*kgo.Record {
	k.Helper()
	records, err := readback.Visible(k.Ctx(), k.opts(), k.Topic)
	require.NoError(k, err)
	return records
}

// AwaitMarkers waits until the markers of the topic's transactions are written. A coordinator
// responds to EndTxn before it writes them.
func (k *Kit) AwaitMarkers() {
	k.Helper()
	require.NoError(k, readback.AwaitMarkers(k.Ctx(), k.opts(), k.Topic))
}

// Requests returns how many requests of a key were sent over the network.
func (k *Kit) Requests(key kmsg.Key) int { return k.Net.Requests(int16(key)) }

// DialerOf returns the dialer that opts set, such as that of an in-memory cluster.
func DialerOf(t *testing.T, opts []kgo.Opt) faultnet.DialFunc {
	t.Helper()
	cl, err := kgo.NewClient(opts...)
	require.NoError(t, err)
	defer cl.Close()
	return cl.OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error))
}

// Values returns the values of records.
func Values(records []*kgo.Record) []string {
	var values []string
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	return values
}
