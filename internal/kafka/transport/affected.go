package transport

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Repair says on which clusters a client searches for lost markers.
type Repair uint8

// The values of Repair.
const (
	RepairIfAffected Repair = iota
	RepairAlways
	RepairNever
)

const (
	// releaseWait is how long a caller waits for brokers to report their release.
	releaseWait = time.Second
	// releaseRetry is the time between two queries of a broker that has not responded.
	releaseRetry = 10 * time.Second
)

// releases records whether the brokers run a release that can lose markers.
type releases struct {
	affected atomic.Bool // some broker does or did

	mu    sync.Mutex // guards what follows
	nodes map[int32]release
}

// release is what is known about one broker.
type release struct {
	responded bool // the broker has responded to ApiVersions at least once
	isGone    bool // the broker has never responded, and the cluster no longer lists it
	// disruptions is the client's count of disruptions at the broker's last response. If the count has
	// changed since, the broker may have been upgraded.
	disruptions uint64

	queried time.Time     // when the last query began
	failed  bool          // the last query has failed, and the broker has not responded since
	pending chan struct{} // closed when the running query returns; nil if there is none
}

// update calls change on the entry of a broker, with the mutex held.
func (rs *releases) update(node int32, change func(*release)) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := rs.nodes[node]
	change(&r)
	if rs.nodes == nil {
		rs.nodes = make(map[int32]release)
	}
	rs.nodes[node] = r
}

// noteRelease records the release in a broker's response. node is negative if it is unknown.
func (c *Client) noteRelease(node int32, resp *kmsg.ApiVersionsResponse) {
	rs := &c.topics.outages.releases
	if slices.ContainsFunc(resp.SupportedFeatures, losesMarkers) {
		rs.affected.Store(true)
	}
	if node >= 0 {
		rs.update(node, func(r *release) {
			r.responded = true
			r.failed = false
			r.disruptions = c.Disruptions()
		})
	}
}

// HasSeenAffectedRelease reports whether a broker has reported a release that can lose markers. It sends nothing.
func (c *Client) HasSeenAffectedRelease() bool { return c.topics.outages.releases.affected.Load() }

// NeverRepairs reports whether the user has turned the search for lost markers off.
func (c *Client) NeverRepairs() bool { return c.opts.Repair == RepairNever }

// Repairs reports whether to search for lost markers now: see MayLoseMarkers.
func (c *Client) Repairs(ctx context.Context, id string) bool {
	return !c.NeverRepairs() && c.MayLoseMarkers(ctx, id)
}

// MayLoseMarkers reports whether some broker runs an affected release, or has never responded. Unlike Repairs, it
// ignores RepairNever. A session that reads an outcome from a marker must know the risk even if it repairs nothing,
// and "ktxn check" warns of it.
//
// It queries each broker once, and again after a disruption, which may have been an upgrade. Of those later
// responses it waits only for that of the ID's coordinator, if id is not empty: the disruption may be another
// broker that has frozen, and only a coordinator drops markers.
func (c *Client) MayLoseMarkers(ctx context.Context, id string) bool {
	rs := &c.topics.outages.releases
	if c.opts.Repair == RepairAlways || rs.affected.Load() {
		return true
	}
	if !c.capsHave(keyAPIVersions) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, releaseWait)
	defer cancel()
	nodes := c.knownNodes(ctx)
	coordinator := anyNode
	if id != "" {
		coordinator, _ = c.Coordinator(ctx, TxnCoordinator(id)) // without one, the last responses decide
	}
	var awaited []chan struct{}
	for _, node := range nodes {
		rs.update(node, func(r *release) {
			isCoordinator := node == coordinator
			isBackingOff := r.failed && time.Since(r.queried) < releaseRetry
			if isCoordinator || !isBackingOff {
				c.queryRelease(node, r)
			}
			hasRecentQuery := r.pending != nil && time.Since(r.queried) < releaseWait
			isFirstQuery := !r.responded && !r.failed
			if hasRecentQuery && (isCoordinator || isFirstQuery) {
				awaited = append(awaited, r.pending)
			}
		})
	}
	for _, done := range awaited {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	unknown := len(nodes) == 0
	for _, node := range nodes {
		rs.update(node, func(r *release) {
			if !r.responded && !r.isGone {
				unknown = true
			}
		})
	}
	return unknown || rs.affected.Load()
}

// queryRelease starts a query if r is outdated. The mutex of releases is held.
func (c *Client) queryRelease(node int32, r *release) {
	isCurrent := r.responded && r.disruptions == c.Disruptions()
	if r.pending != nil || isCurrent {
		return
	}
	done := make(chan struct{})
	responded := r.responded
	running := c.spawn(func() {
		_, err := c.NodeVersions(c.ctx, node, true)
		isGone := err != nil && !responded && c.isUnlisted(node)
		c.topics.outages.releases.update(node, func(r *release) {
			r.pending = nil
			r.failed = err != nil
			r.isGone = isGone
		})
		close(done)
	})
	if running {
		r.pending = done
		r.queried = time.Now()
	}
}

// isUnlisted reports whether the cluster's metadata omits node. It returns false if the lookup fails.
func (c *Client) isUnlisted(node int32) bool {
	ctx, cancel := context.WithTimeout(c.ctx, releaseRetry)
	defer cancel()
	nodes, err := c.Brokers(ctx)
	return err == nil && !slices.Contains(nodes, node)
}

// knownNodes returns the IDs of the brokers in c.brokerMetas: those that a lane has dialed, or has found in its first
// Metadata response. It requests the cluster's list instead if the lookup lane has discovered more brokers, or none yet.
func (c *Client) knownNodes(ctx context.Context) (nodes []int32) {
	for node := range c.brokerMetas.Range {
		if node.(int32) >= 0 {
			nodes = append(nodes, node.(int32))
		}
	}
	if discovered := len(c.lookupClient.DiscoveredBrokers()); discovered == 0 || len(nodes) < discovered {
		if all, err := c.Brokers(ctx); err == nil {
			return all
		}
	}
	return nodes
}
