package txntest

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kfake stores the record states (available, acquired or acknowledged) and
// delivery counts. As kfake sees it, a single member, the alias, has acquired
// every locked record. The alias never joins the group, and its share session
// has partitions only during a fetch. kfake therefore releases nothing
// automatically when a client disconnects or a member leaves; shareLocks
// handles that.

var shareAlias = "txntest"

// callFunc sends a request to a kfake broker, as a client or as the superuser.
type callFunc func(kmsg.Request) (kmsg.Response, error)

// storeFetch acquires records for the alias and then resets its session. The
// fetch limits are copied from like. If the connection to kfake closed before the
// reset, kfake would release what all members have acquired
// (TestKfakeReleasesRecordsWhenASessionEnds).
func storeFetch(call callFunc, group string, like *kmsg.ShareFetchRequest, parts []sharePart) (*kmsg.ShareFetchResponse, error) {
	req := kmsg.NewPtrShareFetchRequest()
	req.Version, req.GroupID, req.MemberID = like.Version, &group, &shareAlias
	req.MinBytes, req.MaxBytes, req.MaxRecords = like.MinBytes, like.MaxBytes, like.MaxRecords
	req.BatchSize, req.ShareAcquireMode = like.BatchSize, like.ShareAcquireMode
	for _, p := range parts {
		t := kmsg.NewShareFetchRequestTopic()
		t.TopicID = p.topic
		tp := kmsg.NewShareFetchRequestTopicPartition()
		tp.Partition, tp.PartitionMaxBytes = p.partition, like.MaxBytes
		t.Partitions = append(t.Partitions, tp)
		req.Topics = append(req.Topics, t)
	}
	resp, err := call(req)
	if err != nil {
		return nil, err
	}
	if len(parts) > 0 {
		if _, err := storeReset(call, group); err != nil {
			return nil, err
		}
	}
	return resp.(*kmsg.ShareFetchResponse), nil
}

// storeReset gives the alias a new session without partitions, at epoch 1. kfake
// releases no records for that, nor when the connection closes.
func storeReset(call callFunc, group string) (code int16, err error) {
	req := kmsg.NewPtrShareFetchRequest()
	req.Version, req.GroupID, req.MemberID = 1, &group, &shareAlias
	resp, err := call(req)
	if err != nil {
		return 0, err
	}
	return resp.(*kmsg.ShareFetchResponse).ErrorCode, nil
}

// storeProbe returns GROUP_AUTHORIZATION_FAILED if the client has no READ on the group,
// or 0. It changes nothing.
func storeProbe(call callFunc, group string) (code int16, err error) {
	req := kmsg.NewPtrShareAcknowledgeRequest() // epoch 0 is rejected, but only after the ACL check
	req.Version, req.GroupID, req.MemberID = 1, &group, &shareAlias
	resp, err := call(req)
	if err != nil {
		return 0, err
	}
	if code = resp.(*kmsg.ShareAcknowledgeResponse).ErrorCode; code == kerr.GroupAuthorizationFailed.Code {
		return code, nil
	}
	return 0, nil
}

// ackResult is the result of one partition's acknowledgements.
type ackResult struct {
	code   int16
	leader kmsg.ShareAcknowledgeResponseTopicPartitionCurrentLeader
	text   *string
}

func newAckResult(code int16) ackResult {
	a := ackResult{code: code}
	a.leader.LeaderID, a.leader.LeaderEpoch = -1, -1
	return a
}

// storeAck acknowledges records that the alias has acquired. It returns a
// result for each element of all, or a top-level error code.
func (g *shareGroup) storeAck(call callFunc, all []partAcks) (results []ackResult, code int16, err error) {
	if code, err = storeReset(call, g.name); err != nil || code != 0 {
		return nil, code, err
	}
	req := kmsg.NewPtrShareAcknowledgeRequest()
	req.Version = min(2, g.all.c.kfakeKeys[req.Key()].MaxVersion)
	req.GroupID, req.MemberID, req.ShareSessionEpoch = &g.name, &shareAlias, 1
	req.IsRenewAck = true // or kfake would reject ackRenew
	for _, acks := range all {
		req.Topics = append(req.Topics, acks.topicOf())
	}
	kresp, err := call(req)
	if err != nil {
		return nil, 0, err
	}
	resp := kresp.(*kmsg.ShareAcknowledgeResponse)
	if resp.ErrorCode != 0 {
		return nil, resp.ErrorCode, nil
	}
	return ackResultsOf(resp, all), 0, nil
}

func (p partAcks) topicOf() kmsg.ShareAcknowledgeRequestTopic {
	t := kmsg.NewShareAcknowledgeRequestTopic()
	t.TopicID = p.topic
	tp := kmsg.NewShareAcknowledgeRequestTopicPartition()
	tp.Partition = p.partition
	for _, b := range p.batches {
		batch := kmsg.NewShareAcknowledgeRequestTopicPartitionAcknowledgementBatch()
		batch.FirstOffset, batch.LastOffset, batch.AcknowledgeTypes = b.first, b.last, b.types
		tp.AcknowledgementBatches = append(tp.AcknowledgementBatches, batch)
	}
	t.Partitions = append(t.Partitions, tp)
	return t
}

// ackResultsOf returns the results in resp in request order. The request may
// list a partition more than once.
func ackResultsOf(resp *kmsg.ShareAcknowledgeResponse, all []partAcks) []ackResult {
	got := make(map[sharePart][]ackResult)
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			part := sharePart{t.TopicID, p.Partition}
			got[part] = append(got[part], ackResult{code: p.ErrorCode, leader: p.CurrentLeader})
		}
	}
	results := make([]ackResult, len(all))
	for i, acks := range all {
		results[i] = newAckResult(kerr.UnknownServerError.Code)
		if next := got[acks.sharePart]; len(next) > 0 {
			results[i], got[acks.sharePart] = next[0], next[1:]
		}
	}
	return results
}

// halves splits acknowledgements in two. It returns nil for a single record.
func (p partAcks) halves() []partAcks {
	if n := len(p.batches) / 2; n > 0 {
		return []partAcks{{p.sharePart, p.batches[:n]}, {p.sharePart, p.batches[n:]}}
	}
	b := p.batches[0]
	if b.first == b.last {
		return nil
	}
	middle := b.first + (b.last-b.first)/2
	return []partAcks{
		{p.sharePart, []ackBatch{{b.first, middle, b.types}}},
		{p.sharePart, []ackBatch{{middle + 1, b.last, b.types}}},
	}
}

// batchesOf converts ops to acknowledgements, grouped by node.
func batchesOf(ops []shareOp) map[int32][]partAcks {
	nodes := make(map[int32][]partAcks)
	for _, op := range ops { // by partition and offset
		all := nodes[op.node]
		if n := len(all); n == 0 || all[n-1].sharePart != op.sharePart {
			all = append(all, partAcks{sharePart: op.sharePart})
		}
		acks := &all[len(all)-1]
		if n := len(acks.batches); n > 0 && acks.batches[n-1].last == op.offset-1 && acks.batches[n-1].types[0] == op.ack {
			acks.batches[n-1].last = op.offset
		} else {
			acks.batches = append(acks.batches, ackBatch{op.offset, op.offset, []int8{op.ack}})
		}
		nodes[op.node] = all
	}
	return nodes
}
