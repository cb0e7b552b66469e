package transport

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// noteRefusal shrinks the pools after a connection to node could not be opened. If other connections
// to the broker work, it probably limits their number. Both pools then give half of theirs back, or they
// could lock out each other, the lookups, a loop's group member and the other processes of the host.
func (c *Client) noteRefusal(node int32) {
	if !c.pool.reaches(node) && !c.producePool.reaches(node) {
		return
	}
	halvedCoordinatorLanes := c.pool.halve(node)
	halvedProduceLanes := c.producePool.halve(node)
	if halvedCoordinatorLanes || halvedProduceLanes {
		c.log.Log(kgo.LogLevelWarn, "a broker has not accepted a connection while others work, so fewer are used for a while; "+
			"if it limits connections, set netclient.ProduceLanes and netclient.CoordinatorLanes", "broker", node, "pause", growthPause)
	}
}

// reaches reports whether the pool, which may be nil, has a ready connection to node.
func (p *lanePool) reaches(node int32) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.brokers[node].works()
}

// halve limits the pool to half as many lanes as have a ready connection to node, but to no fewer than
// firstLanes. It reports whether more than the new limit are ready. Refusals within a second count as one.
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
	p.limit = max(firstLanes, working/2)
	p.limitedAt = time.Now()
	p.shrinkSoon()
	return working > p.limit
}

func (p *lanePool) shrinkSoon() { p.c.spawn(p.shrink) }

// shrink closes the lanes that are idle or beyond the limit.
func (p *lanePool) shrink() {
	var idle []*lazyClient
	p.mu.Lock()
	now := time.Now()
	open := 0
	for i := firstLanes; i < len(p.lanes); i++ {
		lane := &p.lanes[i]
		switch {
		case lane.lazy == nil:
		case p.mustStayOpen(i, now):
			open++
		default:
			idle = append(idle, lane.lazy)
			lane.lazy = nil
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

// mustStayOpen reports whether lane i is in use, or was used recently and is still wanted. A lane with an abandoned
// request counts as in use until keepUntil, so that the sender's next request cannot overtake it on another connection.
func (p *lanePool) mustStayOpen(i int, now time.Time) bool {
	lane := &p.lanes[i]
	if lane.inFlight > 0 || now.Before(lane.keepUntil) {
		return true
	}
	if now.Sub(lane.lastUsed) >= laneIdle {
		return false
	}
	return i < p.allowed() || p.isFirstReady(i)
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

// forgetConns marks a lane's connections as closed, and forgets the requests abandoned on them.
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
