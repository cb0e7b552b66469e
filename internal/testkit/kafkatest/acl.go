package kafkatest

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var errNotSecure = errors.New("kafkatest: the cluster has no users: its Spec is not Secure")

// AddUser adds a user without any ACLs, whose client has the options that
// [Cluster.UserOpts] returns. It returns when all running nodes know the user. On a shared
// cluster, take a new name ([UniqueID]).
func (c *Cluster) AddUser(ctx context.Context, name string) error {
	if c.sec == nil {
		return errNotSecure
	}
	err := c.anyNode(ctx, func(ctx context.Context, p peer) error {
		added, err := kadm.NewClient(p.cl).AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{{
			User: name, Mechanism: kadm.ScramSha256, Iterations: 4096, Password: c.sec.password(name),
		}})
		return errors.Join(err, added.Error())
	})
	if err != nil {
		return fmt.Errorf("kafkatest: add user %s: %w", name, err)
	}
	return c.eachNode(ctx, func(ctx context.Context, p peer) error {
		return poll(ctx, fmt.Sprintf("node %d lets in %s", p.id, name), func(ctx context.Context) error {
			user, err := c.dial(p.id, name) // each attempt needs a new connection
			if err != nil {
				return err
			}
			defer user.cl.Close()
			_, err = kmsg.NewPtrMetadataRequest().RequestWith(ctx, user)
			return err
		})
	})
}

// Allow gives a user a right and returns when all running nodes know it. name is the
// resource's whole name, a prefix followed by "*", or "*" for all; the name of the cluster is
// "kafka-cluster".
func (c *Cluster) Allow(ctx context.Context, user string, resource kmsg.ACLResourceType, name string, op kmsg.ACLOperation) error {
	return c.changeACL(ctx, user, resource, name, op, true, func(ctx context.Context, p peer) error {
		req := kmsg.NewPtrCreateACLsRequest()
		acl := kmsg.NewCreateACLsRequestCreation()
		acl.ResourceType = resource
		acl.ResourceName, acl.ResourcePatternType = patternOf(name)
		acl.Principal, acl.Host, acl.Operation, acl.PermissionType = "User:"+user, "*", op, kmsg.ACLPermissionTypeAllow
		req.Creations = append(req.Creations, acl)
		return p.do(ctx, req)
	})
}

// Revoke removes a right that Allow has given with the same arguments, if there is one.
func (c *Cluster) Revoke(ctx context.Context, user string, resource kmsg.ACLResourceType, name string, op kmsg.ACLOperation) error {
	return c.changeACL(ctx, user, resource, name, op, false, func(ctx context.Context, p peer) error {
		req := kmsg.NewPtrDeleteACLsRequest()
		f := kmsg.NewDeleteACLsRequestFilter()
		text, pattern := patternOf(name)
		f.ResourceType, f.ResourceName, f.ResourcePatternType = resource, &text, pattern
		f.Principal, f.Host, f.Operation, f.PermissionType = kmsg.StringPtr("User:"+user), kmsg.StringPtr("*"), op, kmsg.ACLPermissionTypeAllow
		req.Filters = append(req.Filters, f)
		return p.do(ctx, req)
	})
}

func patternOf(name string) (string, kmsg.ACLResourcePatternType) {
	if prefix, ok := strings.CutSuffix(name, "*"); ok && prefix != "" {
		return prefix, kmsg.ACLResourcePatternTypePrefixed
	}
	return name, kmsg.ACLResourcePatternTypeLiteral
}

// changeACL makes a change and waits until all running nodes know it.
func (c *Cluster) changeACL(ctx context.Context, user string, resource kmsg.ACLResourceType, name string, op kmsg.ACLOperation, want bool, change func(context.Context, peer) error) error {
	if c.sec == nil {
		return errNotSecure
	}
	if err := c.anyNode(ctx, change); err != nil {
		return fmt.Errorf("kafkatest: ACL of %s on %s %s: %w", user, resource, name, err)
	}
	return c.eachNode(ctx, func(ctx context.Context, p peer) error {
		return poll(ctx, fmt.Sprintf("node %d knows the ACL of %s", p.id, user), func(ctx context.Context) error {
			req := kmsg.NewPtrDescribeACLsRequest()
			text, pattern := patternOf(name)
			req.ResourceType, req.ResourceName, req.ResourcePatternType = resource, &text, pattern
			req.Principal, req.Operation, req.PermissionType = kmsg.StringPtr("User:"+user), op, kmsg.ACLPermissionTypeAllow
			resp, err := req.RequestWith(ctx, p)
			if err != nil {
				return err
			}
			if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
				return err
			}
			if has := len(resp.Resources) > 0; has != want {
				return fmt.Errorf("it is there: %t", has)
			}
			return nil
		})
	})
}
