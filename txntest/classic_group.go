package txntest

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// classicGroup is what the proxy knows about a classic group. kfake runs the
// protocol. The proxy records JoinGroup and SyncGroup requests, from which
// supervise corrects kfake's timeouts.
type classicGroup struct {
	c    *Cluster
	name string

	// gate holds a token while the rebalance timeout is being enforced. A
	// JoinGroup must not reach kfake then: if its member were removed or joined
	// a second time, kfake would never respond.
	gate chan struct{}

	mu         sync.Mutex
	members    map[memberKey]*classicMember
	waits      []*groupWait // oldest first
	handover   *handover    // the latest, or nil
	supervised bool
	generation int32 // the last one that supervise saw
}

// memberKey identifies a static member by its instance ID, which is known before
// kfake assigns a member ID, and a dynamic one by its member ID.
type memberKey struct {
	id     string
	static bool
}

func keyOf(memberID string, instanceID *string) memberKey {
	if instanceID != nil {
		return memberKey{*instanceID, true}
	}
	return memberKey{memberID, false}
}

type classicMember struct {
	join            kmsg.JoinGroupRequest // the latest, as sent to kfake
	rebalanceMillis int32                 // as sent by the member
	synced          int32                 // the generation of its latest SyncGroup
}

// groupWait is a JoinGroup or SyncGroup whose client is waiting for the response.
type groupWait struct {
	key  memberKey
	join *classicMember // nil for a SyncGroup
}

// handover makes another member the leader for one generation, in which kfake's
// leader is a static member that missed the rebalance.
type handover struct {
	absent   kmsg.JoinGroupRequest  // sent on behalf of kfake's leader
	response kmsg.JoinGroupResponse // to that request
	leader   string                 // the member ID that clients see; guarded by classicGroup.mu
}

func (c *Cluster) classicGroup(name string) *classicGroup {
	g, _ := c.classic.LoadOrStore(name, &classicGroup{
		c: c, name: name, gate: make(chan struct{}, 1), members: make(map[memberKey]*classicMember),
	})
	return g.(*classicGroup)
}

func handleJoinGroup(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.JoinGroupRequest)
	g := c.cluster.classicGroup(req.Group)
	m := &classicMember{rebalanceMillis: req.RebalanceTimeoutMillis}
	if req.Version == 0 {
		m.rebalanceMillis = req.SessionTimeoutMillis
	}
	if req.InstanceID != nil { // or kfake's timer would remove the member before supervise acts
		req.RebalanceTimeoutMillis = int32(min(int64(req.RebalanceTimeoutMillis)+int64(req.SessionTimeoutMillis), math.MaxInt32))
	}
	req.Protocols = uniqueProtocols(req.Protocols)
	m.join = *req

	w := &groupWait{keyOf(req.MemberID, req.InstanceID), m}
	g.gate <- struct{}{}
	g.startWait(w)
	<-g.gate
	resp, err := g.join(c, r)
	g.endJoin(w, resp)
	if err != nil {
		return nil, hangup
	}
	g.gate <- struct{}{} // the handover for this generation may not be recorded yet
	<-g.gate
	g.setLeader(resp)
	return resp, respond
}

// uniqueProtocols removes protocols with duplicate names, which make kfake panic.
func uniqueProtocols(protocols []kmsg.JoinGroupRequestProtocol) []kmsg.JoinGroupRequestProtocol {
	seen := make(map[string]bool, len(protocols))
	return slices.DeleteFunc(protocols, func(p kmsg.JoinGroupRequestProtocol) bool {
		duplicate := seen[p.Name]
		seen[p.Name] = true
		return duplicate
	})
}

// join returns kfake's response to a JoinGroup. An unchanged JoinGroup starts a
// rebalance only if it is the leader's, so after a handover kfake would get
// both the old and the new leader wrong.
func (g *classicGroup) join(c *conn, r *request) (*kmsg.JoinGroupResponse, error) {
	req := r.req.(*kmsg.JoinGroupRequest)
	h, leader := g.latestHandover()
	if h != nil && (req.MemberID == h.absent.MemberID || req.MemberID == leader) {
		beat := g.heartbeat(req.MemberID, h.response.Generation)
		kresp, err := c.callWithFailover(beat)
		switch {
		case err != nil:
			return nil, err
		case kresp.(*kmsg.HeartbeatResponse).ErrorCode != 0: // that generation is over
		case req.MemberID == leader: // an extra protocol makes it a changed request
			extra := kmsg.JoinGroupRequestProtocol{Name: "txntest-" + strconv.Itoa(int(h.response.Generation))}
			req.Protocols = uniqueProtocols(append(slices.Clone(req.Protocols), extra))
		case sameProtocols(req.Protocols, h.absent.Protocols):
			resp := h.response
			resp.Version = req.Version
			return &resp, nil
		}
	}
	r.encode()
	kresp, err := c.forwardWithFailover(r)
	if err != nil {
		return nil, err
	}
	return kresp.(*kmsg.JoinGroupResponse), nil
}

func sameProtocols(a, b []kmsg.JoinGroupRequestProtocol) bool {
	return slices.EqualFunc(a, b, func(a, b kmsg.JoinGroupRequestProtocol) bool {
		return a.Name == b.Name && bytes.Equal(a.Metadata, b.Metadata)
	})
}

// encode updates the frame after r.req was modified. Unlike conn.call, it
// preserves the client ID, which kfake stores with the member.
func (r *request) encode() {
	head := len(r.frame) - len(r.body)
	r.frame = r.req.AppendTo(slices.Clone(r.frame[:head]))
	r.body = r.frame[head:]
	binary.BigEndian.PutUint32(r.frame, uint32(len(r.frame)-4))
}

func (g *classicGroup) latestHandover() (h *handover, leader string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.handover == nil {
		return nil, ""
	}
	return g.handover, g.handover.leader
}

// setLeader applies a handover to a response. The first member to get one leads.
func (g *classicGroup) setLeader(resp *kmsg.JoinGroupResponse) {
	g.mu.Lock()
	defer g.mu.Unlock()
	h := g.handover
	if h == nil || resp.ErrorCode != 0 {
		return
	}
	// A group that was deleted and recreated repeats generations, but not member IDs.
	if resp.Generation != h.response.Generation || !slices.ContainsFunc(h.response.Members, func(m kmsg.JoinGroupResponseMember) bool {
		return m.MemberID == resp.MemberID
	}) {
		return
	}
	if h.leader == "" {
		h.leader = resp.MemberID
	}
	resp.LeaderID, resp.Members, resp.SkipAssignment = h.leader, nil, false
	if resp.MemberID == h.leader {
		resp.Members = h.response.Members
	}
}

func handleSyncGroup(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.SyncGroupRequest)
	g := c.cluster.classicGroup(req.Group)
	w := &groupWait{key: keyOf(req.MemberID, req.InstanceID)}
	g.startWait(w)
	defer g.endWait(w)
	if h, leader := g.latestHandover(); h != nil && req.MemberID == leader && req.Generation == h.response.Generation {
		asLeader := *req // kfake takes assignments only from its own leader
		asLeader.MemberID, asLeader.InstanceID = h.absent.MemberID, h.absent.InstanceID
		if _, err := c.callWithFailover(&asLeader); err != nil {
			return nil, hangup
		}
	}
	resp, err := c.forwardWithFailover(r)
	if err != nil || resp.(*kmsg.SyncGroupResponse).ErrorCode == 0 {
		g.recordSync(w.key, req.Generation)
	}
	if err != nil {
		return nil, hangup
	}
	return resp, respond
}

func (g *classicGroup) recordSync(key memberKey, generation int32) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if m := g.members[key]; m != nil {
		m.synced = generation
	}
}

func (g *classicGroup) startWait(w *groupWait) {
	g.mu.Lock()
	g.waits = append(g.waits, w)
	start := !g.supervised
	g.supervised = true
	g.mu.Unlock()
	if start {
		g.c.spawn(g.supervise)
	}
}

func (g *classicGroup) endWait(w *groupWait) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waits = slices.DeleteFunc(g.waits, func(o *groupWait) bool { return o == w })
}

// endJoin records the member, unless kfake rejected it. resp is nil if the client
// disconnected, in which case kfake still counts the member as joined.
func (g *classicGroup) endJoin(w *groupWait, resp *kmsg.JoinGroupResponse) {
	defer g.endWait(w)
	if resp != nil && resp.ErrorCode != 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	at := slices.Index(g.waits, w)
	if at < 0 {
		return // superseded by a later JoinGroup
	}
	key := w.key
	if resp != nil {
		key = keyOf(resp.MemberID, w.join.join.InstanceID)
		// kfake never responds to the member's earlier requests, which must not keep it alive.
		earlier := slices.DeleteFunc(slices.Clone(g.waits[:at]), func(o *groupWait) bool { return o.key == key })
		g.waits = append(earlier, g.waits[at:]...)
	}
	if old := g.members[key]; old != nil {
		w.join.synced = old.synced
	}
	g.members[key] = w.join
}

// heartbeat returns a Heartbeat request of a member.
func (g *classicGroup) heartbeat(memberID string, generation int32) *kmsg.HeartbeatRequest {
	req := kmsg.NewPtrHeartbeatRequest()
	req.Group, req.MemberID, req.Generation = g.name, memberID, generation
	return req
}
