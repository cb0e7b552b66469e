package txntest

import (
	"math"
	"unicode/utf16"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

func newTxnShareAcknowledge() kmsg.Request { return wire.NewTxnShareAcknowledgeRequest() }

// kip1289Added returns the highest version of the keys of KIP-1289.
func kip1289Added(cfg *config) int16 {
	if cfg.kip1289 {
		return 0
	}
	return -1
}

// handleTxnShareAcknowledge stages acknowledgements in a transaction, all or none, and
// registers the share group with the coordinator.
func handleTxnShareAcknowledge(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*wire.TxnShareAcknowledgeRequest)
	resp := req.ResponseKind().(*wire.TxnShareAcknowledgeResponse)
	s := staging{
		member: req.MemberID,
		txn:    shareTxn{req.ProducerID, req.ProducerEpoch},
		all:    acksOfAcknowledge(req.Topics),
	}
	s.checkForm()
	code, err := c.mayStage(req.TransactionalID, req.GroupID)
	if code == 0 && err == nil {
		code, err = c.cluster.share.checkMember(req.GroupID, req.MemberID, req.MemberEpoch)
	}
	if code == 0 && err == nil && !s.failed() {
		// KIP-1289 registers the group first. So it stays registered if its
		// acknowledgements cannot be staged.
		g := c.cluster.share.get(req.GroupID)
		code = c.cluster.txns.addShareGroup(c.node.id, registrationOf(req.TransactionalID, s.txn, req.GroupID), func() int16 {
			if err = g.stage(c.call, &s); err != nil {
				return kerr.UnknownServerError.Code
			}
			return 0
		})
	}
	if err != nil {
		return nil, hangup
	}
	if resp.ErrorCode = code; code == 0 {
		s.fillResponse(resp)
		c.addEndpoints(resp)
	}
	return resp, respond
}

func registrationOf(transactionalID string, txn shareTxn, group string) registration {
	return registration{
		transactionalID: transactionalID,
		who:             identity{txn.producerID, txn.epoch},
		partitions:      []int32{groupPartition(group)},
	}
}

// groupPartition returns which of the 50 partitions of __share_group_state and
// __consumer_offsets a group is in. It hashes the name as Java does.
func groupPartition(group string) int32 {
	hash := int32(0)
	for _, unit := range utf16.Encode([]rune(group)) {
		hash = 31*hash + int32(unit)
	}
	if hash == math.MinInt32 {
		return 0 // its absolute value does not fit
	}
	return max(hash, -hash) % offsetsPartitions
}

// mayStage returns an error code if the client lacks WRITE on the transactional ID or
// READ on the group.
func (c *conn) mayStage(transactionalID, group string) (code int16, err error) {
	may, err := c.mayWrite(transactionalID)
	if err != nil || !may {
		return kerr.TransactionalIDAuthorizationFailed.Code, err
	}
	return storeProbe(c.call, group)
}

// checkMember returns an error code if a share group has no such member at that epoch.
func (sg *shareGroups) checkMember(group, member string, epoch int32) (code int16, err error) {
	for range 3 { // the coordinator may move in between
		find := kmsg.NewPtrFindCoordinatorRequest()
		find.Version, find.CoordinatorKey, find.CoordinatorType = 1, group, 0
		kresp, err := sg.c.callKfake(find)
		if err != nil {
			return 0, err
		}
		at := kresp.(*kmsg.FindCoordinatorResponse).NodeID
		if at < 0 || int(at) >= len(sg.c.nodes) {
			break
		}
		req := kmsg.NewPtrShareGroupDescribeRequest()
		req.Version, req.GroupIDs = 1, []string{group}
		if kresp, err = sg.c.nodes[at].admin.call(req); err != nil {
			return 0, err
		}
		for _, g := range kresp.(*kmsg.ShareGroupDescribeResponse).Groups {
			if g.ErrorCode == kerr.NotCoordinator.Code {
				continue
			}
			for _, m := range g.Members {
				switch {
				case m.MemberID != member:
				case m.MemberEpoch != epoch:
					return kerr.StaleMemberEpoch.Code, nil
				default:
					return 0, nil
				}
			}
			return kerr.UnknownMemberID.Code, nil
		}
	}
	return kerr.CoordinatorNotAvailable.Code, nil
}

// staging is a TxnShareAcknowledge with its per-partition results.
type staging struct {
	member  string
	txn     shareTxn
	all     []partAcks
	results []ackResult // for each element of all
}

// checkForm sets the error codes of malformed acknowledgements.
func (s *staging) checkForm() {
	s.results = make([]ackResult, len(s.all))
	for i, acks := range s.all {
		s.results[i] = newAckResult(checkStaged(acks.batches))
	}
}

func (s *staging) failed() bool {
	for _, a := range s.results {
		if a.code != 0 {
			return true
		}
	}
	return false
}

// stage stages all of the acknowledgements or none.
func (g *shareGroup) stage(call callFunc, s *staging) error {
	g.lock()
	defer g.unlock()
	if len(s.all) == 0 {
		return nil
	}
	// Send a renewal, which changes nothing, so that kfake checks that the client
	// may read the topics, that this node leads the partitions, and that the
	// records are acquired.
	probe := make([]partAcks, len(s.all))
	for i, acks := range s.all {
		probe[i].sharePart = acks.sharePart
		for _, b := range acks.batches {
			probe[i].batches = append(probe[i].batches, ackBatch{b.first, b.last, []int8{ackRenew}})
		}
	}
	stored, code, err := g.storeAck(call, probe)
	if err != nil {
		return err
	}
	for i, acks := range s.all {
		switch {
		case code != 0:
			s.results[i] = newAckResult(code)
		default:
			if s.results[i] = stored[i]; stored[i].code == 0 {
				s.results[i].code = g.locks.checkStage(s.member, s.txn, acks)
			}
		}
	}
	if s.failed() {
		return nil
	}
	for i, code := range g.locks.stage(s.member, s.txn, s.all) {
		s.results[i].code = code
	}
	return nil
}

// fillResponse adds the results to resp. If any partition failed, none was
// staged, and the others get OPERATION_NOT_ATTEMPTED.
func (s *staging) fillResponse(resp *wire.TxnShareAcknowledgeResponse) {
	failed := s.failed()
	for i, acks := range s.all {
		a := s.results[i]
		if failed && a.code == 0 {
			a.code = kerr.OperationNotAttempted.Code
		}
		addAckResult(&resp.Topics, acks.sharePart, a)
	}
}

// addEndpoints adds the addresses of the nodes if the response names a new leader.
func (c *conn) addEndpoints(resp *wire.TxnShareAcknowledgeResponse) {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.CurrentLeader.LeaderID >= 0 {
				resp.NodeEndpoints = c.cluster.ackEndpoints()
				return
			}
		}
	}
}
