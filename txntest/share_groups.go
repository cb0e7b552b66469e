package txntest

import (
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// shareGroups holds the share groups of a cluster.
type shareGroups struct {
	c     *Cluster
	waits shareWaits

	// altered counts the requests that may have changed a config. Values cached at
	// a lower count are stale.
	altered atomic.Int64

	mu       sync.Mutex
	groups   map[string]*shareGroup
	conns    map[*conn]struct{} // connections that have created a share session
	sessions map[int32]int      // the number of sessions, by node
}

// shareGroup holds a share group's sessions and locks. kfake holds its members,
// assignments and offsets.
type shareGroup struct {
	all  *shareGroups
	name string

	// busy holds a token while the other fields are in use. It stays held across
	// requests to kfake, so that the locks here and the record states there cannot
	// diverge.
	busy chan struct{}

	locks    *shareLocks
	sessions map[shareSessionKey]*shareSession
	// ends has, for each partition, the offset after the last record that was ever acquired. kfake rejects an
	// acknowledgement that goes beyond that offset, so the checks of the locks leave such a batch to kfake. The offset
	// also shows whether the locked offsets have filled the window, in which case an acknowledgement may make later
	// records available.
	ends map[sharePart]int64

	newest  map[sharePart]span // the last result of noteFirstDelivery
	aborted map[sharePart]*abortedBatches
	cut     map[sharePart]*cutBatch

	alarm   *alarm // calls expire at alarmAt, which is no later than the next expiry of a lock
	alarmAt time.Time

	settings shareSettings
}

// shareSettings are settings of a group, or the brokers' defaults for them.
type shareSettings struct {
	altered    int64         // shareGroups.altered when they were read
	lock       time.Duration // how long a record stays locked
	deliveries int16         // the delivery count limit
	sessions   int           // how many share sessions a node may have
	window     int64         // how many offsets of a partition may be locked

	readsCommitted, startsAtEarliest bool
}

func newShareGroups(c *Cluster) *shareGroups {
	return &shareGroups{
		c: c, groups: make(map[string]*shareGroup), waits: shareWaits{aborted: newShareTopics()},
		conns: make(map[*conn]struct{}), sessions: make(map[int32]int),
	}
}

// get returns the named group, whether or not kfake has it.
func (sg *shareGroups) get(name string) *shareGroup {
	sg.mu.Lock()
	defer sg.mu.Unlock()
	g := sg.groups[name]
	if g == nil {
		g = &shareGroup{
			all: sg, name: name, busy: make(chan struct{}, 1),
			locks:    newShareLocks(sg.c.cfg.locks == LocksHeld),
			sessions: make(map[shareSessionKey]*shareSession),
			ends:     make(map[sharePart]int64),
			newest:   make(map[sharePart]span),
			aborted:  make(map[sharePart]*abortedBatches),
			cut:      make(map[sharePart]*cutBatch),
		}
		g.settings.altered = -1
		sg.groups[name] = g
	}
	return g
}

// each calls fn with each group, locked.
func (sg *shareGroups) each(fn func(*shareGroup)) {
	sg.mu.Lock()
	groups := make([]*shareGroup, 0, len(sg.groups))
	for _, g := range sg.groups {
		groups = append(groups, g)
	}
	sg.mu.Unlock()
	for _, g := range groups {
		g.lock()
		fn(g)
		g.unlock()
	}
}

// lock locks the group, and first releases the records whose locks have expired.
func (g *shareGroup) lock() {
	g.busy <- struct{}{}
	if now := g.now(); !g.alarmAt.IsZero() && !g.alarmAt.After(now) {
		g.expire(now)
	}
}

func (g *shareGroup) unlock() { <-g.busy }

func (g *shareGroup) now() time.Time { return g.all.c.clock.now() }

// expire releases the records whose locks have expired, and sets the alarm for the next ones.
func (g *shareGroup) expire(now time.Time) {
	g.apply(g.locks.expire(now))
	g.alarm.stop()
	g.alarm, g.alarmAt = nil, time.Time{}
	if next := g.locks.nextExpiry(); !next.IsZero() {
		g.expireAt(next)
	}
}

// expireAt schedules expire to run no later than at.
func (g *shareGroup) expireAt(at time.Time) {
	if !g.alarmAt.IsZero() && !at.Before(g.alarmAt) {
		return
	}
	g.alarm.stop()
	g.alarmAt = at
	g.alarm = g.all.c.clock.after(at.Sub(g.now()), func() {
		g.lock() // calls expire
		g.unlock()
	})
}

// apply accepts, releases or rejects unlocked records in kfake. A partition's
// leader may have changed since a record was acquired, so apply also tries the
// new leader.
func (g *shareGroup) apply(ops []shareOp) {
	if len(ops) == 0 {
		return
	}
	limit := g.configured().deliveries
	for i := range ops {
		if ops[i].ack == ackRelease && ops[i].deliveries >= limit {
			ops[i].ack = ackReject
		}
	}
	for tries := 0; len(ops) > 0 && tries < 3; tries++ {
		var moved []shareOp
		for node, all := range batchesOf(ops) {
			leaders := g.applyAt(node, all)
			for _, op := range ops {
				if leader, ok := leaders[op.sharePart]; ok && op.node == node {
					op.node = leader
					moved = append(moved, op)
				}
			}
		}
		ops = moved
	}
	g.all.waits.wake(func(w *shareWait) bool { return w.group == g.name })
}

// applyAt is apply for one node. It returns the leaders of the partitions that
// the node does not lead. Other errors mean that a record was deleted. kfake
// then fails the whole partition, so applyAt retries each half separately.
func (g *shareGroup) applyAt(node int32, all []partAcks) (leaders map[sharePart]int32) {
	nodes := g.all.c.nodes
	if node < 0 || int(node) >= len(nodes) {
		return nil
	}
	results, code, err := g.storeAck(nodes[node].admin.call, all)
	if err != nil || code != 0 {
		return nil
	}
	leaders = make(map[sharePart]int32)
	for i, acks := range all {
		switch a := results[i]; {
		case a.code == kerr.NotLeaderForPartition.Code && a.leader.LeaderID != node:
			leaders[acks.sharePart] = a.leader.LeaderID
		case a.code == kerr.InvalidRecordState.Code, a.code == kerr.InvalidRequest.Code:
			for _, half := range acks.halves() {
				g.applyAt(node, []partAcks{half})
			}
		}
	}
	return leaders
}

// configured returns the settings, and reads them again if they may have changed.
func (g *shareGroup) configured() shareSettings {
	altered := g.all.altered.Load()
	if g.settings.altered == altered {
		return g.settings
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, r := range []struct {
		typ  kmsg.ConfigResourceType
		name string
	}{{kmsg.ConfigResourceTypeBroker, ""}, {kmsg.ConfigResourceTypeGroupConfig, g.name}} {
		res := kmsg.NewDescribeConfigsRequestResource()
		res.ResourceType, res.ResourceName = r.typ, r.name
		req.Resources = append(req.Resources, res)
	}
	resp, err := g.all.c.callKfake(req)
	if err != nil {
		return g.settings
	}
	s := shareSettings{altered: altered, lock: 30 * time.Second, sessions: 2000, window: 2000} // Kafka's defaults
	s.deliveries = int16(min(g.all.c.config(deliveryLimitConfig), math.MaxInt16))
	for _, r := range resp.(*kmsg.DescribeConfigsResponse).Resources {
		for _, cfg := range r.Configs {
			if cfg.Value != nil {
				s.set(cfg.Name, *cfg.Value)
			}
		}
	}
	g.settings = s
	return s
}

// set applies a setting of the brokers or the group.
func (s *shareSettings) set(name, value string) {
	switch name {
	case "share.isolation.level":
		s.readsCommitted = value == "read_committed"
	case "share.auto.offset.reset":
		s.startsAtEarliest = value == "earliest"
	}
	n, err := strconv.ParseInt(value, 10, 32)
	if err != nil || n <= 0 {
		return
	}
	switch name {
	case "group.share.record.lock.duration.ms", "share.record.lock.duration.ms": // the group's comes last
		s.lock = time.Duration(n) * time.Millisecond
	case "share.delivery.count.limit":
		s.deliveries = int16(min(n, math.MaxInt16))
	case "group.share.max.share.sessions":
		s.sessions = int(n)
	case "group.share.partition.max.record.locks":
		s.window = n
	}
}

// leaderMoved releases the locks of a partition's former leader. to is the node
// that inherits held staged records, or -1 for none.
func (sg *shareGroups) leaderMoved(topic string, partition, to int32) {
	id, ok := sg.topicID(topic)
	sg.each(func(g *shareGroup) {
		if ok {
			which := func(p sharePart, _ int32) bool { return p == sharePart{id, partition} }
			if to < 0 {
				g.apply(g.locks.lose(which))
			} else {
				g.apply(g.locks.handOver(to, which))
			}
		}
	})
	sg.waits.wake(nil)
}

// nodeDown releases what a node had locked, and ends its share sessions. Their connections
// end them too, but a request may reach the restarted node before that.
func (sg *shareGroups) nodeDown(node int32) {
	sg.each(func(g *shareGroup) {
		g.apply(g.locks.lose(func(_ sharePart, n int32) bool { return n == node }))
		for _, s := range g.sessions {
			if s.node == node {
				g.endSession(s)
			}
		}
	})
	sg.waits.wake(nil)
}

// loseState implements LoseShareState.
func (sg *shareGroups) loseState(group string) {
	g := sg.get(group)
	g.lock()
	defer g.unlock()
	g.apply(g.locks.lose(func(sharePart, int32) bool { return true }))
}
