package check

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/shell"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// operations is the bit set of a response's authorized operations.
type operations int32

var (
	errDenied        = errors.New("denied")
	errNotReported   = errors.New("the broker does not report authorized operations")
	errNoCoordinator = errors.New("DESCRIBE is granted, but the group has no coordinator, as on a cluster where no group has run yet")
)

// permits is for a resource that the principal may describe. It returns nil, errDenied or errNotReported.
func (o operations) permits(op kmsg.ACLOperation) error {
	switch {
	case o&(1<<op) != 0:
		return nil
	case o&(1<<kmsg.ACLOperationDescribe) == 0:
		return errNotReported
	}
	return errDenied
}

// resource is the subject of an ACL.
type resource struct {
	name  string
	flags []string // for kafka-acls.sh
}

func topicResource(name string) resource { return resource{"topic " + name, []string{"--topic", name}} }
func groupResource(name string) resource { return resource{"group " + name, []string{"--group", name}} }

func (c *checker) grant(op kmsg.ACLOperation, on resource) string {
	operation := strings.ReplaceAll(op.String(), "_", "") // the tool ignores case
	principal := shell.LoopPrincipal.Word()
	if c.User != "" {
		principal = shell.Join("User:" + c.User)
	}
	return c.tools.Command("kafka-acls.sh", "--add", "--allow-principal") + " " + principal + " --operation " + operation + " " + shell.Join(on.flags...)
}

// acl adds the result for an ACL, given nil, errDenied or why that is unknown. The ACL is required
// unless the effect of doing without it is given.
func (c *checker) acl(op kmsg.ACLOperation, on resource, err error, without string) {
	name := fmt.Sprintf("%s on %s", op, on.name)
	switch {
	case err == nil:
		c.add(name, OK, "", "")
	case !errors.Is(err, errDenied):
		c.add(name, Unverified, err.Error(), "")
	case without == "":
		c.add(name, Missing, "", c.grant(op, on))
	default:
		c.add(name, Warning, "without it, "+without, c.grant(op, on))
	}
}

func (t topicInfo) permits(op kmsg.ACLOperation) error {
	switch {
	case errors.Is(t.err, kerr.TopicAuthorizationFailed):
		return errDenied
	case errors.Is(t.err, kerr.UnknownTopicOrPartition):
		return errors.New("the topic does not exist")
	case t.err != nil:
		return t.err
	}
	return t.ops.permits(op)
}

// permitsGroup returns whether the principal may read the group.
func (c *checker) permitsGroup(ctx context.Context) error {
	responses, err := c.sendToEach(ctx, transport.Call{
		MaxVersion: 5, // later versions report no operations for a group that is new, or not a classic one
		New: func() kmsg.Request {
			req := request.DescribeGroups(c.Group)
			req.IncludeAuthorizedOperations = true
			return req
		},
	})
	if err != nil {
		return err
	}
	for _, resp := range responses {
		for _, g := range resp.(*kmsg.DescribeGroupsResponse).Groups {
			switch g.ErrorCode {
			case 0:
				return operations(g.AuthorizedOperations).permits(kmsg.ACLOperationRead)
			case kerr.GroupAuthorizationFailed.Code:
				return errDenied
			}
		}
	}
	return errNoCoordinator
}

// checkIDs checks the WRITE ACL on the loop's transactional IDs.
// It needs a request of its own, since Kafka reports no authorized operations for transactional
// IDs. It ends the transaction of an unused ID with an invalid producer ID. A broker checks the ACL
// first, and then rejects that without storing anything.
func (c *checker) checkIDs(ctx context.Context) {
	prefix := c.IDPrefix + c.Group + "/"
	bases := []string{prefix}
	if !c.Share && len(c.Inputs) > 0 { // the ACLs may be per topic
		bases = make([]string, 0, len(c.Inputs))
		for _, topic := range c.Inputs {
			bases = append(bases, prefix+topic+"/")
		}
	}
	var err error
	for _, base := range bases {
		var resp kmsg.Response
		resp, err = c.send(ctx, transport.Call{
			MaxVersion: 3, // v5 needs transaction version 2
			New: func() kmsg.Request {
				req := kmsg.NewPtrEndTxnRequest()
				req.TransactionalID = base + "ktxn-check-" + rand.Text()
				req.ProducerID, req.ProducerEpoch = -1, -1
				return req
			},
		})
		if err == nil && resp.(*kmsg.EndTxnResponse).ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code {
			err = errDenied
		}
		if err != nil {
			break
		}
	}
	ids := resource{"transactional IDs " + prefix + "*", []string{"--transactional-id", prefix, "--resource-pattern-type", "prefixed"}}
	c.acl(kmsg.ACLOperationWrite, ids, err, "")
}

// checkRepairACLs checks the ACLs for repairing lost markers. They are optional,
// and only matter if the cluster can lose markers.
func (c *checker) checkRepairACLs(ctx context.Context) {
	const inexact = "a lost marker there cannot be told from another producer's open transaction"
	for _, name := range c.Outputs {
		c.acl(kmsg.ACLOperationRead, topicResource(name), c.describeTopic(ctx, name).permits(kmsg.ACLOperationRead), inexact)
	}
	if !c.Share {
		c.acl(kmsg.ACLOperationRead, topicResource("__consumer_offsets"), c.describeTopic(ctx, "__consumer_offsets").permits(kmsg.ACLOperationRead), inexact)
	}
	resp, err := c.send(ctx, transport.Call{
		New:  func() kmsg.Request { return request.DescribeCluster() },
		Code: func(r kmsg.Response) (int16, string) { return r.(*kmsg.DescribeClusterResponse).ErrorCode, "" },
	})
	if err == nil {
		ops := operations(resp.(*kmsg.DescribeClusterResponse).ClusterAuthorizedOperations)
		err = ops.permits(kmsg.ACLOperationAlter)
		if ops == 0 { // a principal without DESCRIBE gets no operations
			err = errDenied
		}
	}
	if errors.Is(err, kerr.ClusterAuthorizationFailed) {
		err = errDenied
	}
	c.acl(kmsg.ACLOperationAlter, resource{"the cluster", []string{"--cluster"}}, err, "a crash during the repair of a lost marker can abort committed records")
}
