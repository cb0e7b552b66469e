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

// NodeVersions has the request versions and finalized features that a broker announced. It
// never changes.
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

// versionsAge is how long an answer is used. The cluster can finalize a feature while the
// connections stand.
const versionsAge = 30 * time.Second

// anyNode is the cache key for the answer of any broker.
const anyNode int32 = -1

// versionCache has the last answer of each node. It drops the answer when a connection to
// the node begins or ends, since the node may have restarted with another version.
type versionCache struct {
	c     *Client
	fresh rounds[int32, *NodeVersions]

	mu    sync.Mutex // guards what follows
	nodes map[int32]*nodeEntry
}

type nodeEntry struct {
	reconnects int // connections that began or ended; an answer from before the last is not kept
	v          *NodeVersions
	at         time.Time
	request    *versionsRequest // nil if none is in flight
}

// versionsRequest is an ApiVersions in flight, for all callers that wait for it. v and err
// may be read once done is closed.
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

// forget drops the answer of node, and that of anyNode, which may have come from it. kgo
// gives seeds numbers far below zero: those may be any node.
func (vc *versionCache) forget(node int32) {
	vc.mu.Lock()
	defer vc.mu.Unlock()
	drop := func(e *nodeEntry) { e.reconnects, e.v = e.reconnects+1, nil }
	drop(vc.entry(anyNode))
	if node >= 0 {
		drop(vc.entry(node))
	}
}

// NodeVersions returns the versions and finalized features of a broker, or of any if node is
// negative. Unless fresh is set, the answer may be up to 30 s old, but not older than the
// newest connection to that broker. It asks once: an error is that of the network, or ctx's.
func (c *Client) NodeVersions(ctx context.Context, node int32, fresh bool) (*NodeVersions, error) {
	node = max(node, anyNode)
	if fresh {
		return c.versions.fresh.share(ctx, c, node, c.versions.ask)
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

// cached returns the answer of node, or the request to wait for, which it starts if there is
// none.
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
		request.v, request.err = vc.ask(vc.c.ctx, node)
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

// ask asks node, or any broker, for its versions.
func (vc *versionCache) ask(ctx context.Context, node int32) (*NodeVersions, error) {
	if node == anyNode {
		return askAnyBroker(ctx, vc.c, func(ctx context.Context, to *kgo.Broker) (*NodeVersions, error) {
			return vc.askBroker(ctx, to, node)
		})
	}
	lc := vc.c.lookup.lazy
	cl, err := lc.client()
	if err != nil {
		return nil, err
	}
	lc.discover(ctx, cl)
	return vc.askBroker(ctx, cl.Broker(int(node)), node)
}

// askBroker sends ApiVersions to a broker, and keeps the answer under node.
func (vc *versionCache) askBroker(ctx context.Context, to *kgo.Broker, node int32) (*NodeVersions, error) {
	req := kmsg.NewPtrApiVersionsRequest()
	if sv := vc.c.lookupClient.OptValues(kgo.SoftwareNameAndVersion); len(sv) == 2 {
		req.ClientSoftwareName, _ = sv[0].(string)
		req.ClientSoftwareVersion, _ = sv[1].(string)
	}
	// This request may itself make the connection, so only connections that begin or end
	// after it was written make its answer too old to keep.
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
		return nil, fmt.Errorf("asking %s for its versions: %w", brokerName(node), err)
	}
	answer := resp.(*kmsg.ApiVersionsResponse)
	// A broker that does not know the version of the request answers UNSUPPORTED_VERSION,
	// but with all its keys.
	if code := answer.ErrorCode; code != 0 && (code != kerr.UnsupportedVersion.Code || len(answer.ApiKeys) < 2) {
		return nil, fmt.Errorf("asking %s for its versions: %w", brokerName(node), codeError(code, ""))
	}
	v := vc.parse(answer)
	vc.mu.Lock()
	defer vc.mu.Unlock()
	if e := vc.entry(node); e.reconnects == reconnects {
		e.v, e.at = v, time.Now()
	}
	return v, nil
}

func (vc *versionCache) parse(answer *kmsg.ApiVersionsResponse) *NodeVersions {
	v := &NodeVersions{
		max:      make(map[int16]int16, len(answer.ApiKeys)),
		caps:     vc.c.laneCaps,
		features: make(map[string]int16, len(answer.FinalizedFeatures)),
	}
	for _, k := range answer.ApiKeys {
		v.max[k.ApiKey] = k.MaxVersion
	}
	for _, f := range answer.FinalizedFeatures {
		v.features[f.Name] = f.MaxVersionLevel
	}
	return v
}

// brokerName names a broker in an error text.
func brokerName(node int32) string {
	if node < 0 {
		return "a broker"
	}
	return fmt.Sprintf("broker %d", node)
}

// capsHave reports whether the version caps allow a request in any version.
func (c *Client) capsHave(key int16) bool { return c.laneCaps == nil || c.laneCaps.HasKey(key) }

// capsAllowNewRules reports whether the user's caps have room for all requests of the new
// rules (KIP-890). A session must not mix them with requests of the old rules.
func (c *Client) capsAllowNewRules() bool {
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

// TransactionVersion returns the finalized transaction.version. It asks the coordinator of
// id, or any broker if id is "". It returns 0 if the cluster does not have the feature, or if
// the user's version caps do not allow the requests of the new rules (Produce v12, EndTxn v5,
// TxnOffsetCommit v5). Unless fresh is set, the answer may be up to 30 s old. It tries until a
// broker answers or ctx ends.
func (c *Client) TransactionVersion(ctx context.Context, id string, fresh bool) (int16, error) {
	if !c.capsAllowNewRules() {
		return 0, nil
	}
	q := c.newQuestion(keyAPIVersions, "a broker to announce its versions")
	for {
		node := anyNode
		if id != "" {
			var err error
			if node, err = c.coordinators.txn.find(ctx, id); err != nil {
				return 0, err
			}
		}
		v, err := c.NodeVersions(ctx, node, fresh)
		if err == nil {
			q.wait.Over()
			return v.Feature(featureTransactionVersion), nil
		}
		if ctx.Err() != nil {
			return 0, newContextError(ctx, q.last)
		}
		if again, err := c.mayAskAgain(err); !again {
			return 0, err
		}
		if id != "" {
			c.coordinators.txn.forget(id, node)
		}
		c.lookup.lazy.refreshBrokers()
		if err := q.again(ctx, node, true, err, "broker", node); err != nil {
			return 0, err
		}
	}
}

// mayAskAgain reports whether a question that failed with err may be repeated. If not, it
// returns the error to end with.
func (c *Client) mayAskAgain(err error) (bool, error) {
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
