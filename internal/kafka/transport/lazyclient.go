package transport

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

// lazyClient is a kgo client created on first use, since most users need only some of the
// lanes.
type lazyClient struct {
	c    *Client
	opts []kgo.Opt     // in addition to the options common to all lanes
	done chan struct{} // closed by close

	// leavesSeed resets the seeds to the user's after discovery, which closes the connection to the seed.
	leavesSeed bool
	via        []string // addresses that discovery tries in order instead of the user's seeds, if any

	closing sync.Once

	brokers     sync.Map      // node ID to *kgo.Broker, which kgo would allocate for each request
	firstBroker uint32        // starting index of the broker rotation
	skips       atomic.Uint32 // number of nextBroker calls
	refreshing  atomic.Bool   // refreshBrokers is reloading the addresses
	connecting  atomic.Bool   // Lane.Connect was called
	discovered  atomic.Bool   // the kgo client knows the brokers' addresses

	mu          sync.Mutex // guards what follows
	cl          *kgo.Client
	closed      bool
	discovering chan struct{} // closed when discoverNow has returned; nil if it is not running
	discoverErr error         // result of the last discoverNow
}

func newLazyClient(c *Client, opts ...kgo.Opt) *lazyClient {
	// Randomize firstBroker so that processes do not all start with the same broker.
	lc := &lazyClient{c: c, opts: opts, done: make(chan struct{}), firstBroker: rand.Uint32()}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		lc.closing.Do(func() {
			lc.closed = true
			close(lc.done)
		})
		return lc
	}
	c.lazyClients[lc] = struct{}{}
	return lc
}

// client returns the kgo client, or kgo.ErrClientClosed.
func (lc *lazyClient) client() (*kgo.Client, error) {
	lc.mu.Lock()
	defer lc.mu.Unlock()
	if lc.cl == nil {
		if lc.closed {
			return nil, kgo.ErrClientClosed
		}
		cl, err := lc.c.newKgo(lc.opts...)
		if err != nil {
			return nil, err
		}
		lc.cl = cl
	}
	return lc.cl, nil
}

// close closes the kgo client, which fails all requests in flight on it. A second call
// waits for the first.
func (lc *lazyClient) close() {
	lc.closing.Do(func() {
		lc.mu.Lock()
		lc.closed = true
		cl := lc.cl
		lc.mu.Unlock()
		close(lc.done)
		if cl != nil {
			cl.Close()
		}
		lc.c.mu.Lock()
		defer lc.c.mu.Unlock()
		delete(lc.c.lazyClients, lc)
	})
}

// discover loads the broker addresses into a new kgo client before its first request to a
// node. kgo would query a single seed and wait 20 s if it did not respond; discover tries
// several. If discover fails, kgo falls back to its own discovery.
func (lc *lazyClient) discover(ctx context.Context, cl *kgo.Client) {
	if lc.discovered.Load() {
		return
	}
	lc.mu.Lock()
	over := lc.discovering
	if over == nil {
		over = make(chan struct{})
		running := lc.c.spawn(func() {
			err := lc.discoverNow(cl)
			lc.mu.Lock()
			lc.discovering = nil
			lc.discoverErr = err
			lc.mu.Unlock()
			close(over)
		})
		if !running {
			lc.mu.Unlock()
			return
		}
		lc.discovering = over
	}
	lc.mu.Unlock()
	select {
	case <-over:
	case <-ctx.Done():
	case <-lc.done:
	}
}

func (lc *lazyClient) discoveryError() error {
	lc.mu.Lock()
	defer lc.mu.Unlock()
	return lc.discoverErr
}

// discoverNow sends Metadata so that cl learns the brokers' addresses, unless it knows them already.
func (lc *lazyClient) discoverNow(cl *kgo.Client) error {
	if len(cl.DiscoveredBrokers()) > 0 {
		if lc.leavesSeed {
			lc.restoreSeeds(cl)
		}
		lc.discovered.Store(true)
		return nil
	}
	ctx, cancel := context.WithTimeout(lc.c.ctx, refreshBound)
	defer cancel()
	resp, err := hedged(ctx, lc.c, max(len(lc.via), knownBrokers(cl)), func(ctx context.Context, before int) (kmsg.Response, error) {
		if before < len(lc.via) {
			_ = cl.UpdateSeedBrokers(lc.via[before]) // one at a time, because kgo chooses at random
		}
		return cl.Request(ctx, request.Metadata())
	})
	if err == nil {
		for _, b := range resp.(*kmsg.MetadataResponse).Brokers {
			lc.c.brokerMetas.Store(b.NodeID, kgo.BrokerMetadata{NodeID: b.NodeID, Host: b.Host, Port: b.Port, Rack: b.Rack})
		}
	}
	if lc.leavesSeed {
		lc.restoreSeeds(cl)
	}
	lc.discovered.Store(err == nil)
	return err
}

// restoreSeeds resets the seeds of cl to the user's: see leavesSeed.
func (lc *lazyClient) restoreSeeds(cl *kgo.Client) {
	_ = cl.UpdateSeedBrokers(lc.c.values.seeds...) // kgo has parsed them before
}

// seedsFor returns the brokers that a new lane asks for the cluster's addresses: the node that needs
// the lane, and others in case it has frozen. The user's seeds may be long gone.
func (c *Client) seedsFor(node int32) []string {
	var seeds []string
	for _, v := range c.brokerMetas.Range {
		meta := v.(kgo.BrokerMetadata)
		addr := net.JoinHostPort(meta.Host, strconv.Itoa(int(meta.Port)))
		switch {
		case meta.NodeID == node:
			seeds = slices.Insert(seeds, 0, addr)
		case meta.NodeID >= 0:
			seeds = append(seeds, addr)
		}
	}
	return seeds[:min(len(seeds), maxHedged)]
}

// broker returns the handle for a node. If node is negative, it picks a discovered broker,
// advancing on each call to nextBroker. After a full cycle it picks a seed once, because
// the discovered brokers may all have been replaced.
func (lc *lazyClient) broker(cl *kgo.Client, node int32) *kgo.Broker {
	if node >= 0 {
		b, ok := lc.brokers.Load(node)
		if !ok {
			b, _ = lc.brokers.LoadOrStore(node, cl.Broker(int(node)))
		}
		return b.(*kgo.Broker)
	}
	all := cl.DiscoveredBrokers()
	skips := lc.skips.Load()
	n := uint32(len(all))
	isSeedsTurn := skips%(n+1) == n
	if !isSeedsTurn {
		return all[(lc.firstBroker+skips)%n]
	}
	seeds := cl.SeedBrokers()
	return seeds[(lc.firstBroker+skips/(n+1))%uint32(len(seeds))]
}

// nextBroker advances the broker used for requests that have no target node.
func (lc *lazyClient) nextBroker() { lc.skips.Add(1) }

// refreshBound is the timeout for loading broker addresses.
const refreshBound = 10 * time.Second

// refreshBrokers reloads the broker addresses in the background, unless a reload is already
// running. kgo does so only every few minutes, and until then cannot reach a node that
// restarted at a new address.
func (lc *lazyClient) refreshBrokers() {
	if !lc.refreshing.CompareAndSwap(false, true) {
		return
	}
	running := lc.c.spawn(func() {
		defer lc.refreshing.Store(false)
		cl, err := lc.client()
		if err != nil {
			return
		}
		ctx, cancel := context.WithTimeout(lc.c.ctx, refreshBound)
		defer cancel()
		if err := cl.Ping(ctx); err != nil {
			lc.c.log.Log(kgo.LogLevelDebug, "unable to refresh broker addresses", "err", err)
		}
	})
	if !running {
		lc.refreshing.Store(false)
	}
}
