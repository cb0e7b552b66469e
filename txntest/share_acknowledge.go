package txntest

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// shareMember returns the group and member of a request, and an error code if the
// member ID is invalid.
func shareMember(group, member *string) (g, m string, code int16) {
	if group != nil {
		g = *group
	}
	if member != nil {
		m = *member
	}
	if m == "" || len(m) > 36 { // it is a UUID in text form
		return g, m, kerr.InvalidRequest.Code
	}
	return g, m, 0
}

// handleShareAcknowledge acknowledges records that a member has acquired.
func handleShareAcknowledge(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.ShareAcknowledgeRequest)
	resp := req.ResponseKind().(*kmsg.ShareAcknowledgeResponse)
	group, member, code := shareMember(req.GroupID, req.MemberID)
	g := c.cluster.share.get(group)
	g.lock()
	defer g.unlock()
	var s *shareSession
	switch {
	case code != 0:
	case req.ShareSessionEpoch == 0: // only a fetch creates a session
		code = kerr.InvalidShareSessionEpoch.Code
	default:
		s, code = g.session(shareSessionKey{member, c.node.id}, req.ShareSessionEpoch)
	}
	if code != 0 { // a client without READ on the group must not learn of its sessions
		denied, err := storeProbe(c.call, group)
		if err != nil {
			return nil, hangup
		}
		if resp.ErrorCode = denied; denied == 0 {
			resp.ErrorCode = code
		}
		return resp, respond
	}
	resp.AcquisitionLockTimeoutMillis = int32(g.configured().lock.Milliseconds())
	all := acksOfAcknowledge(req.Topics)
	results, code, err := g.acknowledge(c.call, member, maxAckType(req.Version, req.IsRenewAck), all)
	if err != nil {
		return nil, hangup
	}
	if code != 0 {
		resp.ErrorCode = code
		return resp, respond
	}
	for i, acks := range all {
		addAckResult(&resp.Topics, acks.sharePart, results[i])
		if results[i].leader.LeaderID >= 0 && resp.NodeEndpoints == nil {
			resp.NodeEndpoints = c.cluster.ackEndpoints()
		}
	}
	if req.ShareSessionEpoch == -1 {
		g.endSession(s)
	} else {
		s.nextEpoch()
	}
	return resp, respond
}

// addAckResult appends a partition's result to its topic in the response.
func addAckResult(topics *[]kmsg.ShareAcknowledgeResponseTopic, part sharePart, a ackResult) {
	at := slices.IndexFunc(*topics, func(t kmsg.ShareAcknowledgeResponseTopic) bool { return t.TopicID == part.topic })
	if at < 0 {
		t := kmsg.NewShareAcknowledgeResponseTopic()
		t.TopicID = part.topic
		at = len(*topics)
		*topics = append(*topics, t)
	}
	p := kmsg.NewShareAcknowledgeResponseTopicPartition()
	p.Partition, p.ErrorCode, p.ErrorMessage, p.CurrentLeader = part.partition, a.code, a.text, a.leader
	(*topics)[at].Partitions = append((*topics)[at].Partitions, p)
}

// maxAckType returns the highest type of acknowledgement that a request may have.
func maxAckType(version int16, renew bool) int8 {
	if version >= 2 && renew {
		return ackRenew
	}
	return ackReject
}

// ackEndpoints returns the addresses of all nodes, for a response that names a leader.
func (c *Cluster) ackEndpoints() (nodes []kmsg.ShareAcknowledgeResponseNodeEndpoint) {
	for _, n := range c.nodes {
		e := kmsg.NewShareAcknowledgeResponseNodeEndpoint()
		e.NodeID = n.id
		e.Host, e.Port = n.hostPort()
		nodes = append(nodes, e)
	}
	return nodes
}

func acksOfAcknowledge(topics []kmsg.ShareAcknowledgeRequestTopic) (all []partAcks) {
	for _, t := range topics {
		for _, p := range t.Partitions {
			all = appendAcks(all, sharePart{t.TopicID, p.Partition}, p.AcknowledgementBatches)
		}
	}
	return all
}

func acksOfFetch(topics []kmsg.ShareFetchRequestTopic) (all []partAcks) {
	for _, t := range topics {
		for _, p := range t.Partitions {
			all = appendAcks(all, sharePart{t.TopicID, p.Partition}, p.AcknowledgementBatches)
		}
	}
	return all
}

func appendAcks[B kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch | kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch](
	all []partAcks, part sharePart, batches []B,
) []partAcks {
	if len(batches) == 0 {
		return all
	}
	acks := partAcks{sharePart: part}
	for _, b := range batches {
		b := kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(b)
		acks.batches = append(acks.batches, ackBatch{b.FirstOffset, b.LastOffset, b.AcknowledgeTypes})
	}
	return append(all, acks)
}

// acknowledge applies a member's acknowledgements, atomically for each element
// of all. It returns a result for each element, or a top-level error code.
func (g *shareGroup) acknowledge(call callFunc, member string, maxType int8, all []partAcks) (results []ackResult, code int16, err error) {
	results = make([]ackResult, len(all))
	var passed []partAcks
	var at []int
	for i, acks := range all {
		code := checkBatches(acks.batches, maxType)
		isHandled := code != 0
		if !isHandled {
			code, isHandled = g.acknowledgeCut(member, acks)
		}
		if !isHandled {
			code = g.locks.checkAcks(member, acks, g.ends[acks.sharePart])
		}
		results[i] = newAckResult(code)
		switch {
		case isHandled, code != 0:
		case acks.renews() && g.all.c.groups.get(g.name, renewSetting) == "false":
			results[i].code, results[i].text = kerr.InvalidRecordState.Code, &renewalsOff
		default:
			passed, at = append(passed, g.rejectLast(acks)), append(at, i)
		}
	}
	if len(passed) == 0 {
		code, err = storeProbe(call, g.name) // kfake has not checked the client's ACLs yet
		return results, code, err
	}
	stored, code, err := g.storeAck(call, passed)
	if err != nil || code != 0 {
		return nil, code, err
	}
	wake := false
	for i, acks := range passed {
		if results[at[i]] = stored[i]; stored[i].code == 0 {
			wake = wake || g.makesAvailable(acks)
			g.locks.ack(acks, g.now().Add(g.configured().lock))
		}
	}
	if wake {
		g.all.waits.wake(func(w *shareWait) bool { return w.group == g.name })
	}
	return results, 0, nil
}

// renewalsOff is Kafka's message for a renewal that the group does not allow. The
// record stays locked.
var renewalsOff = "The group does not allow locks to be renewed."

// renews reports whether one of the acknowledgements renews a lock.
func (p partAcks) renews() bool {
	return slices.ContainsFunc(p.batches, func(b ackBatch) bool { return slices.Contains(b.types, ackRenew) })
}

// makesAvailable reports whether acknowledgements may have made records available:
// released ones, or later ones that were beyond the limit of locked offsets.
func (g *shareGroup) makesAvailable(acks partAcks) bool {
	for _, b := range acks.batches {
		if slices.Contains(b.types, ackRelease) || g.ends[acks.sharePart]-b.first >= g.configured().window {
			return true
		}
	}
	return false
}

// rejectLast returns acks with releases replaced by rejections where a record is in its
// last delivery.
func (g *shareGroup) rejectLast(acks partAcks) partAcks {
	limit := g.configured().deliveries
	last := make(map[int64]bool)
	// kfake rejects a batch that extends past the last record ever acquired. Such
	// a batch can span any number of offsets, so do not iterate over it.
	if acks.batches[len(acks.batches)-1].last < g.ends[acks.sharePart] {
		g.locks.eachIn(acks, func(b ackBatch, offset int64, lock shareLock) {
			if b.typeAt(offset) == ackRelease && lock.deliveries >= limit {
				last[offset] = true
			}
		})
	}
	if len(last) == 0 {
		return acks
	}
	limited := partAcks{sharePart: acks.sharePart}
	for _, b := range acks.batches {
		each := ackBatch{b.first, b.last, make([]int8, 0, b.last-b.first+1)}
		for offset := b.first; offset <= b.last; offset++ {
			typ := b.typeAt(offset)
			if last[offset] {
				typ = ackReject
			}
			each.types = append(each.types, typ)
		}
		limited.batches = append(limited.batches, each)
	}
	return limited
}
