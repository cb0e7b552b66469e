package transport

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// noteRefusal follows a connection that could not be opened. If the broker has others that work, it
// probably limits them. Both pools then give half of theirs back, or they could lock out each other,
// the lookups, a loop's group member and the other processes of the host.
func (c *Client) noteRefusal(node int32) {
	if !c.pool.reaches(node) && !c.producePool.reaches(node) {
		return
	}
	if first, second := c.pool.halve(node), c.producePool.halve(node); first || second {
		c.log.Log(kgo.LogLevelWarn, "a broker has not accepted a connection while others work, so fewer are used for a while; "+
			"if it limits connections, set netclient.ProduceLanes and netclient.CoordinatorLanes", "broker", node, "pause", growthPause)
	}
}

func (p *lanePool) reaches(node int32) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.brokers[node].works()
}

// halve reports whether it has lowered the limit. Refusals within a second count as one.
func (p *lanePool) halve(node int32) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.limitedAt) < time.Second {
		return false
	}
	working := 0
	for i := range p.allowed() {
		if c := p.brokers[node].conn(i); c != nil && c.isReady() {
			working++
		}
	}
	p.limit, p.limitedAt = max(firstLanes, working/2), time.Now()
	p.shrinkSoon()
	return working > p.limit
}

func (p *lanePool) shrinkSoon() { p.c.spawn(p.shrink) }

// shrink closes the lanes that are idle or beyond the limit.
func (p *lanePool) shrink() {
	var idle []*lazyClient
	p.mu.Lock()
	now, open := time.Now(), 0
	for i := firstLanes; i < len(p.lanes); i++ {
		switch lane := &p.lanes[i]; {
		case lane.lazy == nil:
		case lane.inFlight > 0, now.Before(lane.keepUntil), now.Sub(lane.lastUsed) < laneIdle && (i < p.allowed() || p.isFirstReady(i)):
			open++
		default:
			idle, lane.lazy = append(idle, lane.lazy), nil
			p.forgetConns(i)
		}
	}
	switch {
	case open > 0:
		p.shrinker.Reset(laneIdle / 3)
	case p.shrinker != nil:
		p.shrinker.Stop()
		p.shrinker = nil
	}
	p.mu.Unlock()
	for _, lazy := range idle {
		lazy.close()
	}
}

// isFirstReady reports whether no lower lane can take over this one's requests to some broker.
func (p *lanePool) isFirstReady(lane int) bool {
	for _, to := range p.brokers {
		if slices.IndexFunc(to.conns, (*conn).isReady) == lane {
			return true
		}
	}
	return false
}

func (p *lanePool) forgetConns(lane int) {
	for _, to := range p.brokers {
		if c := to.conn(lane); c != nil {
			c.state = connClosed
			p.unbindAbandoned(c, c.leases+1)
		}
	}
}

// stop keeps the timer from retaining a closed client.
func (p *lanePool) stop() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.shrinker != nil {
		p.shrinker.Stop()
	}
}
