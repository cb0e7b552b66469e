package txntest

import (
	"crypto/rand"
	"net"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// coordinate returns the transaction for id, held, for a request that must go
// to the coordinator and requires WRITE on the ID. On failure it returns the
// error code for the response. If it returns neither, the caller must close the
// connection.
func (c *conn) coordinate(id string) (*transaction, int16) {
	may, err := c.mayWrite(id)
	switch {
	case err != nil:
		return nil, 0
	case !may:
		return nil, kerr.TransactionalIDAuthorizationFailed.Code
	}
	return c.takeHere(id)
}

// takeHere is coordinate for a request that does not need WRITE. A node that was frozen
// may return the transaction from its snapshot.
func (c *conn) takeHere(id string) (*transaction, int16) {
	co := c.cluster.txns
	t := c.take(id)
	if t == nil || co.nodeOf(t) == c.node.id {
		return t, 0
	}
	t.release()
	if t = c.node.fromSnapshot(id); t == nil {
		return nil, kerr.NotCoordinator.Code
	}
	return t, 0
}

// mayWrite reports whether the client has WRITE on a transactional ID. It sends
// kfake an EndTxn with an invalid identity, relying on kfake to check the ACL
// first.
func (c *conn) mayWrite(id string) (bool, error) {
	req := kmsg.NewPtrEndTxnRequest()
	req.Version = min(3, c.cluster.kfakeKeys[req.Key()].MaxVersion)
	req.TransactionalID, req.ProducerID, req.ProducerEpoch = id, -1, -1
	resp, err := c.call(req)
	if err != nil {
		return false, err
	}
	return resp.(*kmsg.EndTxnResponse).ErrorCode != kerr.TransactionalIDAuthorizationFailed.Code, nil
}

// opTwoPhaseCommit is KIP-939's TWO_PHASE_COMMIT, which kfake does not support.
// Its ACLs are stored in kfake as IDEMPOTENT_WRITE, which has no meaning for a
// transactional ID.
const (
	opTwoPhaseCommit kmsg.ACLOperation = 15
	opStandIn                          = kmsg.ACLOperationIdempotentWrite
)

// mayTwoPhase reports whether the client may enable two-phase commit for an ID: KIP939
// is on, and the client has TWO_PHASE_COMMIT.
func (c *conn) mayTwoPhase(id string) (bool, error) {
	if !c.cluster.cfg.kip939 {
		return false, nil
	}
	req := kmsg.NewPtrDescribeACLsRequest()
	req.Version = min(1, c.cluster.kfakeKeys[req.Key()].MaxVersion)
	req.ResourceType = kmsg.ACLResourceTypeTransactionalId
	req.ResourcePatternType = kmsg.ACLResourcePatternTypeAny
	req.Operation, req.PermissionType = kmsg.ACLOperationAny, kmsg.ACLPermissionTypeAny
	kresp, err := c.node.admin.call(req)
	if err != nil {
		return false, err
	}
	acls := kresp.(*kmsg.DescribeACLsResponse)
	if allowed, known := c.decide(acls, id, opTwoPhaseCommit); known {
		return allowed, nil
	}
	// A superuser needs no ACL, and with ACLs disabled every client is a
	// superuser. Detect that by checking for WRITE on a random ID that no ACL
	// names.
	random := rand.Text()
	may, err := c.mayWrite(random)
	if err != nil || !may {
		return false, err
	}
	_, byACL := c.decide(acls, random, kmsg.ACLOperationWrite)
	return !byACL, nil
}

// decide reports whether the ACLs allow an operation on a transactional ID, and
// whether any ACL matches it.
func (c *conn) decide(acls *kmsg.DescribeACLsResponse, id string, op kmsg.ACLOperation) (allowed, known bool) {
	host, _, err := net.SplitHostPort(c.remote.String())
	if err != nil {
		host = c.remote.String()
	}
	for _, res := range acls.Resources {
		prefixed := res.ResourcePatternType == kmsg.ACLResourcePatternTypePrefixed && strings.HasPrefix(id, res.ResourceName)
		if !prefixed && res.ResourceName != id && res.ResourceName != "*" {
			continue
		}
		for _, acl := range res.ACLs {
			standsFor := acl.Operation
			if standsFor == opStandIn {
				standsFor = opTwoPhaseCommit
			}
			if standsFor != op && acl.Operation != kmsg.ACLOperationAll ||
				acl.Principal != c.principal() && acl.Principal != "User:*" ||
				acl.Host != host && acl.Host != "*" {
				continue
			}
			if acl.PermissionType == kmsg.ACLPermissionTypeDeny {
				return false, true
			}
			allowed, known = true, true
		}
	}
	return allowed, known
}

// handleCreateACLs, handleDescribeACLs and handleDeleteACLs translate between
// TWO_PHASE_COMMIT and opStandIn.
func handleCreateACLs(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.CreateACLsRequest)
	for i, acl := range req.Creations {
		if acl.ResourceType == kmsg.ACLResourceTypeTransactionalId && acl.Operation == opTwoPhaseCommit {
			req.Creations[i].Operation = opStandIn
		}
	}
	return c.respondFromKfake(req)
}

func handleDescribeACLs(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.DescribeACLsRequest)
	if req.Operation == opTwoPhaseCommit {
		req.Operation = opStandIn
	}
	resp, act := c.respondFromKfake(req)
	if act == respond {
		for _, res := range resp.(*kmsg.DescribeACLsResponse).Resources {
			for i, acl := range res.ACLs {
				if res.ResourceType == kmsg.ACLResourceTypeTransactionalId && acl.Operation == opStandIn {
					res.ACLs[i].Operation = opTwoPhaseCommit
				}
			}
		}
	}
	return resp, act
}

func handleDeleteACLs(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.DeleteACLsRequest)
	for i, f := range req.Filters {
		if f.ResourceType == kmsg.ACLResourceTypeTransactionalId && f.Operation == opTwoPhaseCommit {
			req.Filters[i].Operation = opStandIn
		}
	}
	return c.respondFromKfake(req)
}

// respondFromKfake returns kfake's response to a request that the handler has
// modified.
func (c *conn) respondFromKfake(req kmsg.Request) (kmsg.Response, action) {
	resp, err := c.call(req)
	if err != nil {
		return nil, hangup
	}
	return resp, respond
}
