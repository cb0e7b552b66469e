package txntest

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// superviseInterval is how often a rebalancing group is checked. It is polled
	// because kfake does not report when a group changes state.
	superviseInterval = 100 * time.Millisecond

	// absentJoinLimit bounds the JoinGroup requests sent for absent members. They
	// normally complete the rebalance, and so return immediately.
	absentJoinLimit = 2 * time.Second
)

// groupPhase is a period to which the rebalance timeout applies: the wait for
// JoinGroup requests, or the wait for SyncGroup requests.
type groupPhase struct {
	generation int32
	joining    bool
}

func phaseOf(info *kfake.GroupInfo) groupPhase {
	return groupPhase{info.Epoch, info.State == "PreparingRebalance"}
}

func (g *classicGroup) info() *kfake.GroupInfo {
	if info := g.c.fake.GroupInfo(g.name); info != nil {
		return info
	}
	return new(kfake.GroupInfo)
}

// supervise applies Kafka's timeouts until a rebalance is over. On its own, kfake
//
//   - starts no session timer for a member that disconnects during JoinGroup, and
//     so may keep it forever;
//   - expires the session of a member that is waiting for a response;
//   - restarts the rebalance timeout with every JoinGroup;
//   - removes static members at the rebalance timeout;
//   - stops waiting for the other members' SyncGroup once it has the leader's.
func (g *classicGroup) supervise() {
	tick := time.NewTicker(superviseInterval)
	defer tick.Stop()
	var (
		phase groupPhase
		since = time.Now()
	)
	for {
		select {
		case <-tick.C:
		case <-g.c.closing:
			return
		}
		info := g.info()
		if now := phaseOf(info); now != phase {
			phase, since = now, time.Now()
		}
		for _, id := range g.sessionsToRestart(info) {
			_, _ = g.c.callCoordinator(g.name, g.heartbeat(id, info.Epoch))
		}
		if time.Since(since) >= g.rebalanceTimeout(info) {
			g.enforceTimeout(phase)
			since = time.Now()
		} else if g.stopIfSettled() {
			return
		}
	}
}

// sessionsToRestart returns the members that are waiting for a response and, at
// the start of a generation, those that may have no session timer.
func (g *classicGroup) sessionsToRestart(info *kfake.GroupInfo) (ids []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	isNew := g.generation != info.Epoch
	g.generation = info.Epoch
	for _, im := range info.Members {
		key := keyOf(im.MemberID, im.InstanceID)
		if m := g.members[key]; g.isWaiting(key) || isNew && (m == nil || m.synced != info.Epoch) {
			ids = append(ids, im.MemberID)
		}
	}
	return ids
}

// isWaiting reports whether a member is waiting for a response. g.mu is held.
func (g *classicGroup) isWaiting(key memberKey) bool {
	return slices.ContainsFunc(g.waits, func(w *groupWait) bool { return w.key == key })
}

// rebalanceTimeout returns the longest timeout of any member.
func (g *classicGroup) rebalanceTimeout(info *kfake.GroupInfo) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	var millis int32
	for _, im := range info.Members {
		if m := g.members[keyOf(im.MemberID, im.InstanceID)]; m != nil {
			millis = max(millis, m.rebalanceMillis)
		}
	}
	for _, w := range g.waits {
		if w.join != nil {
			millis = max(millis, w.join.rebalanceMillis)
		}
	}
	return max(time.Duration(millis)*time.Millisecond, 2*superviseInterval)
}

// lateMembers returns the latest JoinGroup of each member that the phase is
// waiting for. g.mu is held.
func (g *classicGroup) lateMembers(info *kfake.GroupInfo) (late []kmsg.JoinGroupRequest) {
	for _, im := range info.Members {
		key := keyOf(im.MemberID, im.InstanceID)
		if m := g.members[key]; m != nil && !g.isWaiting(key) && (phaseOf(info).joining || m.synced != info.Epoch) {
			join := m.join
			join.MemberID = im.MemberID
			late = append(late, join)
		}
	}
	return late
}

// stopIfSettled ends the supervision if no timeout is pending, and then forgets
// the members that have left.
func (g *classicGroup) stopIfSettled() bool {
	g.gate <- struct{}{}
	defer func() { <-g.gate }()
	g.mu.Lock()
	waiting := len(g.waits) > 0
	g.mu.Unlock()
	if waiting {
		return false
	}
	info := g.info() // current, since no JoinGroup is in flight
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.waits) > 0 || phaseOf(info) != (groupPhase{generation: g.generation}) || len(g.lateMembers(info)) > 0 {
		return false
	}
	maps.DeleteFunc(g.members, func(key memberKey, _ *classicMember) bool {
		return !slices.ContainsFunc(info.Members, func(im kfake.GroupMember) bool { return keyOf(im.MemberID, im.InstanceID) == key })
	})
	g.supervised = false
	return true
}

// enforceTimeout ends a phase at the rebalance timeout. Late members are removed,
// except that static ones enter the next generation without a JoinGroup.
func (g *classicGroup) enforceTimeout(phase groupPhase) {
	g.gate <- struct{}{}
	defer func() { <-g.gate }()
	info := g.info()
	g.mu.Lock()
	late := g.lateMembers(info)
	g.mu.Unlock()
	// If the phase ended before lateMembers ran, members that just got their response look late.
	if phaseOf(info) != phase || phaseOf(g.info()) != phase {
		return
	}
	var absent []kmsg.JoinGroupRequest
	for _, join := range late {
		if phase.joining && join.InstanceID != nil {
			absent = append(absent, join)
			continue
		}
		leave := kmsg.NewPtrLeaveGroupRequest()
		leave.Group, leave.MemberID = g.name, join.MemberID
		_, _ = g.c.callCoordinator(g.name, leave)
	}
	if len(absent) > 0 && len(late) < len(info.Members) { // with no member to lead, Kafka keeps waiting
		g.joinAbsent(absent)
	}
}

// joinAbsent repeats the last JoinGroup of static members, and records a handover
// if kfake makes one of them the leader.
func (g *classicGroup) joinAbsent(absent []kmsg.JoinGroupRequest) {
	responses := make([]*kmsg.JoinGroupResponse, len(absent))
	var joins sync.WaitGroup
	for i := range absent {
		joins.Go(func() { responses[i] = g.joinAs(&absent[i]) })
	}
	joins.Wait()
	if slices.Contains(responses, nil) {
		return
	}
	// When kfake elects a leader, it tells every member that it was elected. A
	// repeated JoinGroup returns the actual leader.
	again := g.joinAs(&absent[0])
	for i, resp := range responses {
		if again != nil && again.Generation == resp.Generation && again.LeaderID == resp.MemberID {
			g.mu.Lock()
			g.handover = &handover{absent: absent[i], response: *resp}
			g.mu.Unlock()
		}
	}
}

// joinAs sends a JoinGroup on a connection of its own, since kfake responds only
// when all members have joined. It returns nil on failure.
func (g *classicGroup) joinAs(req *kmsg.JoinGroupRequest) *kmsg.JoinGroupResponse {
	admin := newAdminConn(g.c.nodes[g.c.fake.CoordinatorFor(g.name)], g.c.admin)
	defer admin.close()
	defer time.AfterFunc(absentJoinLimit, admin.close).Stop()
	kresp, err := admin.call(req)
	if err != nil || kresp.(*kmsg.JoinGroupResponse).ErrorCode != 0 {
		return nil
	}
	return kresp.(*kmsg.JoinGroupResponse)
}
