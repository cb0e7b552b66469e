package txntest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
)

// Cluster is a running cluster. Create one with [NewCluster] or [Start]. It is
// safe for concurrent use.
type Cluster struct {
	backDoor

	cfg   config
	admin credentials // for the proxy's own requests to kfake
	fake  *kfake.Cluster
	mem   *memNetwork // nil: the nodes listen on real addresses
	net   *faultnet.Net
	clock *clock
	txns  *coordinator
	share *shareGroups
	nodes []*node // by ID; does not change after Start

	kfakeKeys     map[int16]kmsg.ApiVersionsResponseApiKey // does not change after Start
	txnVersion    atomic.Int32                             // finalized transaction.version
	configs       sync.Map                                 // the user's values of ownConfigs, by name
	topics        sync.Map                                 // topicRules by name
	groups        groupSettings                            // group configs that kfake does not store
	logAppendTime atomic.Bool                              // a topic has LogAppendTime
	down          atomic.Int32                             // how many nodes are down

	offline     offline
	offsets     offsetsLog
	assignments assignments
	cleaner     cleaner

	featureUpdates atomic.Uint64 // counts UpdateFeatures requests
	abortSkips     atomic.Bool   // see SkipEpochOnAbort

	classic   sync.Map // *classicGroup by name
	consumers consumerMembers

	producers pastProducers

	// topicsBusy holds a token while a request creates or deletes topics, or relies
	// on their IDs. Take it after a transaction, never before.
	topicsBusy   chan struct{}
	topicDeleted atomic.Bool

	life    sync.RWMutex // held for reading by calls that Close has to wait for
	closed  bool
	closing chan struct{}
	running sync.WaitGroup
}

// adminUser is the superuser for the proxy's own requests to kfake. Its name
// must be constant, because kfake knows only the previous run's users when it
// loads a kfake.DataDir.
var adminUser = credentials{method: "PLAIN", user: "txntest.layer", pass: "txntest.layer"} //nolint:gosec // credentials of an embedded test cluster

// NewCluster starts a cluster and closes it at the end of the test. If the
// cluster cannot start, the test fails immediately.
func NewCluster(tb testing.TB, opts ...Opt) *Cluster {
	tb.Helper()
	c, err := Start(opts...)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(c.Close)
	return c
}

// Start starts a cluster outside of a test. Call Close to shut it down.
func Start(opts ...Opt) (*Cluster, error) {
	cfg, err := newConfig(opts)
	if err != nil {
		return nil, err
	}
	c := &Cluster{
		cfg:     cfg,
		admin:   adminUser,
		net:     faultnet.New(faultnet.WithoutLog(), faultnet.WithMaxRequest(maxRequest)),
		clock:   new(clock),
		closing: make(chan struct{}),

		topicsBusy: make(chan struct{}, 1),
		offline:    offline{ending: make(chan struct{}, 1)},
	}
	if cfg.inMemory {
		c.mem = newMemNetwork()
	}
	for _, e := range handlers {
		if e.make != nil {
			c.net.RegisterRequest(e.make)
		}
	}
	kopts := append(cfg.kfakeOpts(c.admin), kfake.ListenFn(func(_, address string) (net.Listener, error) {
		return c.newNode(address)
	}))
	if c.fake, err = kfake.NewCluster(kopts...); err == nil {
		err = c.boot()
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// boot queries kfake's capabilities and then starts accepting clients.
func (c *Cluster) boot() error {
	for node := range c.cfg.oldNodes {
		if node < 0 || int(node) >= len(c.nodes) {
			return fmt.Errorf("txntest: OldNode(%d): node ID must be between 0 and %d", node, len(c.nodes)-1)
		}
	}
	if err := c.loadVersions(); err != nil {
		return err
	}
	if c.cfg.kip1289 && c.kfakeKeys[int16(kmsg.ShareAcknowledge)].MaxVersion < 2 { // shareGroup.stage renews locks
		return errors.New("txntest: KIP1289 requires ShareAcknowledge v2, which kfake.MaxVersions excludes")
	}
	if err := c.takeConfigs(); err != nil {
		return err
	}
	if err := c.parkKfakeCleaner(); err != nil {
		return err
	}
	c.txns = newCoordinator(c)
	c.share = newShareGroups(c)
	c.startCleaner()
	for _, n := range c.nodes {
		n.start()
	}
	return nil
}

// spawn runs fn on a goroutine that Close waits for. It returns false if the
// cluster is closed.
func (c *Cluster) spawn(fn func()) bool {
	c.life.RLock()
	defer c.life.RUnlock()
	if c.closed {
		return false
	}
	c.running.Go(fn)
	return true
}

// unlessClosed calls fn, which uses kfake, and blocks Close until it returns.
func (c *Cluster) unlessClosed(fn func() error) error {
	c.life.RLock()
	defer c.life.RUnlock()
	if c.closed {
		return errClosed
	}
	return fn()
}

// Close shuts down the cluster and all its goroutines. Close is idempotent.
func (c *Cluster) Close() {
	c.life.Lock()
	wasClosed := c.closed
	c.closed = true
	c.life.Unlock()
	if wasClosed {
		return
	}
	close(c.closing)
	for _, n := range c.nodes {
		n.stop()
		n.hold.release()
		n.admin.close()
	}
	c.net.Close()
	c.clock.close()
	c.consumers.clock.close()
	c.running.Wait()
	if c.fake != nil {
		c.fake.Close()
	}
}

// ListenAddrs returns the addresses of the nodes, ordered by ID.
func (c *Cluster) ListenAddrs() []string {
	addrs := make([]string, len(c.nodes))
	for i, n := range c.nodes {
		addrs[i] = n.addr
	}
	return addrs
}

// Opts returns the options that a kgo client needs to connect to the cluster:
// the seed brokers, plus any required by [TLS], [Superuser] and [InMemory].
// Each call returns a new slice.
func (c *Cluster) Opts() []kgo.Opt {
	opts := []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...)}
	dial := (&net.Dialer{}).DialContext
	if c.mem != nil {
		dial = c.mem.dial
	}
	switch {
	case c.cfg.tls != nil:
		client := c.clientTLS()
		opts = append(opts, kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			raw, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			conn := tls.Client(raw, client)
			if err := conn.HandshakeContext(ctx); err != nil {
				_ = raw.Close()
				return nil, err
			}
			return conn, nil
		}))
	case c.mem != nil:
		opts = append(opts, kgo.Dialer(dial))
	}
	if c.cfg.superuser != nil {
		m, _ := mechanism(*c.cfg.superuser) // checked by Superuser
		opts = append(opts, kgo.SASL(m))
	}
	return opts
}

// clientTLS returns a configuration that trusts the certificates of the listeners.
func (c *Cluster) clientTLS() *tls.Config {
	pool := x509.NewCertPool()
	client := &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12, ServerName: "127.0.0.1"}
	for _, cert := range c.cfg.tls.Certificates {
		for i, der := range cert.Certificate {
			leaf, err := x509.ParseCertificate(der)
			if err != nil {
				continue
			}
			pool.AddCert(leaf)
			if i == 0 && leaf.VerifyHostname(client.ServerName) != nil && len(leaf.DNSNames) > 0 {
				client.ServerName = leaf.DNSNames[0]
			}
		}
	}
	return client
}

// NewClient returns a netclient for the cluster, with additional options. It
// detects the cluster's KIPs, although their API keys are not Kafka's. Its share
// consumers follow [Cluster.Advance], so that they know when their locks have
// expired, and its sessions notice a new transaction.version in their next Begin.
// Close it before the cluster.
func (c *Cluster) NewClient(opts ...kgo.Opt) (*netclient.Client, error) {
	nc, err := netclient.New(append(c.Opts(), opts...)...)
	if err != nil {
		return nil, fmt.Errorf("txntest: %w", err)
	}
	door.Of(nc).Ahead = c.clock.lead
	door.Of(nc).WatchFeatureUpdates(c.featureUpdates.Load)
	return nc, nil
}
