package hanging

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

var errMayNotDescribe = errors.New("missing DESCRIBE ACL")

// resource is something that brokers silently omit from a list if the principal may not describe it.
type resource struct {
	kind   kmsg.ACLResourceType
	noun   string
	denied func(b broker, ctx context.Context, names []string) (map[string]bool, error)
}

var (
	idResource    = resource{kmsg.ACLResourceTypeTransactionalId, "transactional ID", broker.deniedIDs}
	topicResource = resource{kmsg.ACLResourceTypeTopic, "topic", broker.deniedTopics}
)

// seesAll returns nil if the principal may describe every resource of a kind, errMayNotDescribe if it
// may not, and another error if that is unknown.
//
// A name that no ACL has does not show that: a DENY hides others, as does any ACL with
// allow.everyone.if.no.acl.found. So it also describes one resource for each name and prefix in the ACLs.
func (c *Cluster) seesAll(ctx context.Context, r resource) error {
	var err error = kerr.BrokerNotAvailable
	for _, node := range c.brokers {
		var hidden error
		hidden, err = (broker{c, node}).seesAll(ctx, r)
		if err == nil {
			return hidden
		}
	}
	return err
}

func (b broker) seesAll(ctx context.Context, r resource) (hidden, _ error) {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType, req.ResourcePatternType = r.kind, kmsg.ACLResourcePatternTypeAny
	req.Operation, req.PermissionType = kmsg.ACLOperationAny, kmsg.ACLPermissionTypeAny
	acls, aclsErr := req.RequestWith(ctx, b) // some hosted clusters lack this request, but the first probe works
	random := rand.Text()
	probes, names := []string{random}, []string{"all " + r.noun + "s"}
	if aclsErr == nil {
		for _, acl := range acls.Resources {
			if acl.ResourcePatternType == kmsg.ACLResourcePatternTypePrefixed {
				probes, names = append(probes, acl.ResourceName+random), append(names, fmt.Sprintf("the %ss with the prefix %q", r.noun, acl.ResourceName))
			} else {
				probes, names = append(probes, acl.ResourceName), append(names, fmt.Sprintf("%s %q", r.noun, acl.ResourceName))
			}
		}
	}
	denied, err := r.denied(b, ctx, probes)
	if err != nil {
		return nil, err
	}
	for i, probe := range probes {
		if denied[probe] {
			return fmt.Errorf("%w on %s", errMayNotDescribe, names[i]), nil
		}
	}
	if aclsErr != nil {
		return nil, aclsErr
	}
	switch acls.ErrorCode {
	case 0, kerr.SecurityDisabled.Code:
	case kerr.ClusterAuthorizationFailed.Code:
		hidden = fmt.Errorf("cannot verify that no ACL hides a %s: missing DESCRIBE ACL on the cluster", r.noun)
	default:
		hidden = fmt.Errorf("cannot verify that no ACL hides a %s: %w", r.noun, kerr.ErrorForCode(acls.ErrorCode))
	}
	return hidden, nil
}

func (b broker) deniedIDs(ctx context.Context, ids []string) (map[string]bool, error) {
	states, err := b.describe(ctx, ids)
	denied := make(map[string]bool)
	for id, st := range states {
		denied[id] = st.ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code
	}
	return denied, err
}

func (b broker) deniedTopics(ctx context.Context, names []string) (map[string]bool, error) {
	resp, err := request.Metadata(names...).RequestWith(ctx, b)
	if err != nil {
		return nil, err
	}
	denied := make(map[string]bool)
	for _, rt := range resp.Topics {
		if rt.Topic != nil {
			denied[*rt.Topic] = rt.ErrorCode == kerr.TopicAuthorizationFailed.Code
		}
	}
	return denied, nil
}
