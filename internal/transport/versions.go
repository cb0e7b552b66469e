package transport

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/wire"
)

// NodeVersions holds the request versions and finalized features that a broker advertised.
// It is immutable.
type NodeVersions struct {
	max      map[int16]int16
	caps     *kversion.Versions // nil: none
	features map[string]int16
}

// MaxVersion returns the highest version of a request that the broker has and the user's
// caps allow, or -1 if there is none.
func (v *NodeVersions) MaxVersion(key int16) int16 {
	m, ok := v.max[key]
	if !ok {
		return -1
	}
	if v.caps != nil {
		c, ok := v.caps.LookupMaxKeyVersion(key)
		if !ok {
			return -1
		}
		m = min(m, c)
	}
	return m
}

// Feature returns the finalized level of a feature, 0 if the cluster does not have it.
func (v *NodeVersions) Feature(name string) int16 { return v.features[name] }

// versionsAge is how long a response is cached. The cluster can finalize a feature while
// connections stay open.
const versionsAge = 30 * time.Second

// anyNode is the cache key for a response from an arbitrary broker.
const anyNode int32 = -1

// versionCache holds each node's last ApiVersions response. An entry is invalidated when a
// connection to the node opens or closes, because the node may have restarted with a
// different version.
type versionCache struct {
	c     *Client
	fresh rounds[int32, *NodeVersions]

	mu    sync.Mutex // guards what follows
	nodes map[int32]*nodeEntry
}

type nodeEntry struct {
	reconnects int // counts connects and disconnects; a response that predates one is not cached
	v          *NodeVersions
	at         time.Time
	request    *versionsRequest // nil if none is in flight
}

// versionsRequest is an in-flight ApiVersions request shared by all waiting callers. v and
// err may be read once done is closed.
type versionsRequest struct {
	done chan struct{}
	v    *NodeVersions
	err  error
}

func (vc *versionCache) entry(node int32) *nodeEntry {
	e := vc.nodes[node]
	if e == nil {
		e = new(nodeEntry)
		vc.nodes[node] = e
	}
	return e
}

// forget invalidates the entry for node and the entry for anyNode, which may have come from
// it. kgo assigns large negative IDs to seeds, which may be any node.
func (vc *versionCache) forget(node int32) {
	vc.mu.Lock()
	defer vc.mu.Unlock()
	drop := func(e *nodeEntry) { e.reconnects, e.v = e.reconnects+1, nil }
	drop(vc.entry(anyNode))
	if node >= 0 {
		drop(vc.entry(node))
	}
}

// NodeVersions returns the versions and finalized features of a broker, or of any broker if
// node is negative. Unless fresh is set, the result may be up to 30 s old, but never
// predates the newest connection to that broker. It does not retry, and returns the
// network's or the context's error.
func (c *Client) NodeVersions(ctx context.Context, node int32, fresh bool) (*NodeVersions, error) {
	node = max(node, anyNode)
	if fresh {
		return c.versions.fresh.share(ctx, c, node, c.versions.query)
	}
	v, request := c.versions.cached(node)
	if v != nil {
		return v, nil
	}
	select {
	case <-request.done:
		return request.v, request.err
	case <-ctx.Done():
		return nil, newContextError(ctx, nil)
	}
}

// cached returns node's cached versions or else a request to wait for, starting one if
// necessary.
func (vc *versionCache) cached(node int32) (*NodeVersions, *versionsRequest) {
	vc.mu.Lock()
	defer vc.mu.Unlock()
	e := vc.entry(node)
	if e.v != nil && time.Since(e.at) < versionsAge {
		return e.v, nil
	}
	if e.request != nil {
		return nil, e.request
	}
	request := &versionsRequest{done: make(chan struct{})}
	e.request = request
	running := vc.c.spawn(func() {
		request.v, request.err = vc.query(vc.c.ctx, node)
		vc.mu.Lock()
		e.request = nil
		vc.mu.Unlock()
		close(request.done)
	})
	if !running {
		e.request, request.err = nil, kgo.ErrClientClosed
		close(request.done)
	}
	return nil, request
}

// query fetches the versions of node, or of any broker.
func (vc *versionCache) query(ctx context.Context, node int32) (*NodeVersions, error) {
	if node == anyNode {
		return queryAnyBroker(ctx, vc.c, func(ctx context.Context, to *kgo.Broker) (*NodeVersions, error) {
			return vc.queryBroker(ctx, to, node)
		})
	}
	lc := vc.c.lookup.lazy
	cl, err := lc.client()
	if err != nil {
		return nil, err
	}
	lc.discover(ctx, cl)
	return vc.queryBroker(ctx, cl.Broker(int(node)), node)
}

// queryBroker sends ApiVersions to a broker and caches the response under node.
func (vc *versionCache) queryBroker(ctx context.Context, to *kgo.Broker, node int32) (*NodeVersions, error) {
	req := kmsg.NewPtrApiVersionsRequest()
	if sv := vc.c.lookupClient.OptValues(kgo.SoftwareNameAndVersion); len(sv) == 2 {
		req.ClientSoftwareName, _ = sv[0].(string)
		req.ClientSoftwareVersion, _ = sv[1].(string)
	}
	// This request may itself open the connection, so only connections that open or close
	// after it is written make the response stale.
	var reconnects int
	t := wire.Track(req).OnWritten(func() {
		vc.mu.Lock()
		defer vc.mu.Unlock()
		reconnects = vc.entry(node).reconnects
	})
	resp, err := wire.Send(ctx, to, t)
	if err != nil {
		if ctx.Err() != nil && vc.c.ctx.Err() == nil {
			return nil, newContextError(ctx, nil)
		}
		return nil, fmt.Errorf("requesting API versions from %s: %w", brokerName(node), err)
	}
	versions := resp.(*kmsg.ApiVersionsResponse)
	// A broker that does not support the request's version returns UNSUPPORTED_VERSION but
	// still lists all its keys.
	if code := versions.ErrorCode; code != 0 && (code != kerr.UnsupportedVersion.Code || len(versions.ApiKeys) < 2) {
		return nil, fmt.Errorf("requesting API versions from %s: %w", brokerName(node), codeError(code, ""))
	}
	v := vc.parse(versions)
	vc.mu.Lock()
	defer vc.mu.Unlock()
	if e := vc.entry(node); e.reconnects == reconnects {
		e.v, e.at = v, time.Now()
	}
	return v, nil
}

func (vc *versionCache) parse(versions *kmsg.ApiVersionsResponse) *NodeVersions {
	v := &NodeVersions{
		max:      make(map[int16]int16, len(versions.ApiKeys)),
		caps:     vc.c.laneCaps,
		features: make(map[string]int16, len(versions.FinalizedFeatures)),
	}
	for _, k := range versions.ApiKeys {
		v.max[k.ApiKey] = k.MaxVersion
	}
	for _, f := range versions.FinalizedFeatures {
		v.features[f.Name] = f.MaxVersionLevel
	}
	return v
}

// brokerName names a broker in an error message.
func brokerName(node int32) string {
	if node < 0 {
		return "a broker"
	}
	return fmt.Sprintf("broker %d", node)
}

// capsHave reports whether the version caps allow a request in any version.
func (c *Client) capsHave(key int16) bool { return c.laneCaps == nil || c.laneCaps.HasKey(key) }

// capsAllowTV2 reports whether the user's caps allow all request versions needed for
// transaction version 2 (TV2, KIP-890). A session must not mix them with older versions.
func (c *Client) capsAllowTV2() bool {
	if c.userCaps == nil {
		return true
	}
	for key, lowest := range map[int16]int16{keyProduce: 12, keyEndTxn: 5, keyTxnOffsetCommit: 5} {
		if v, ok := c.userCaps.LookupMaxKeyVersion(key); !ok || v < lowest {
			return false
		}
	}
	return true
}

// TransactionVersion returns the finalized transaction.version according to the
// transactional ID's coordinator, or any broker if the ID is empty. It returns 0 if the
// cluster lacks the feature or the user's version caps exclude the TV2 requests (Produce
// v12, EndTxn v5, TxnOffsetCommit v5). Unless fresh is set, the result may be up to 30 s
// old. It retries until a broker responds or ctx is done.
func (c *Client) TransactionVersion(ctx context.Context, id string, fresh bool) (int16, error) {
	if !c.capsAllowTV2() {
		return 0, nil
	}
	retry := c.newRetrier(keyAPIVersions, "a broker's API versions")
	for {
		node := anyNode
		if id != "" {
			var err error
			if node, err = c.coordinators.txn.find(ctx, id); err != nil {
				return 0, DeniedID(err, kmsg.ACLOperationWrite, id) // every caller is about to use the ID
			}
		}
		v, err := c.NodeVersions(ctx, node, fresh)
		if err == nil {
			retry.wait.Over()
			return v.Feature(featureTransactionVersion), nil
		}
		if ctx.Err() != nil {
			return 0, newContextError(ctx, retry.last)
		}
		if again, err := c.canRetryLookup(err); !again {
			return 0, err
		}
		if id != "" {
			c.coordinators.txn.forget(id, node)
		}
		c.lookup.lazy.refreshBrokers()
		if err := retry.backOff(ctx, node, true, err, "broker", node); err != nil {
			return 0, err
		}
	}
}

// canRetryLookup reports whether a lookup that failed with err can be retried. If not, it
// also returns the error to report.
func (c *Client) canRetryLookup(err error) (bool, error) {
	var code *kerr.Error
	switch {
	case c.ctx.Err() != nil || errors.Is(err, kgo.ErrClientClosed):
		return false, kgo.ErrClientClosed
	case untrusted(err):
		return false, err
	case errors.As(err, &code):
		return c.classify(keyAPIVersions, code.Code).Class.Retries(), err
	}
	return c.capsHave(keyAPIVersions), err
}
