package adapter

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// Forbidden returns the topics on which a broker says that the user lacks an operation. It leaves
// out those for which the broker does not say, such as missing ones. Nothing is read or written.
func Forbidden(ctx context.Context, tc *transport.Client, op kmsg.ACLOperation, topics ...string) (forbidden []string, _ error) {
	if len(topics) == 0 {
		return nil, nil
	}
	call := transport.TopicMetadata(topics...)
	plain := call.New
	call.New = func() kmsg.Request {
		req := plain().(*kmsg.MetadataRequest)
		req.IncludeTopicAuthorizedOperations = true
		return req
	}
	res := tc.Lookup().Do(ctx, call)
	if res.Err != nil {
		return nil, res.Err
	}
	for _, t := range res.Resp.(*kmsg.MetadataResponse).Topics {
		allows := func(op kmsg.ACLOperation) bool { return t.AuthorizedOperations&(1<<op) != 0 }
		// A broker that describes the topic without listing DESCRIBE does not fill in the field.
		isListed := t.ErrorCode == 0 && allows(kmsg.ACLOperationDescribe)
		if t.Topic != nil && (t.ErrorCode == kerr.TopicAuthorizationFailed.Code || isListed && !allows(op)) {
			forbidden = append(forbidden, *t.Topic)
		}
	}
	slices.Sort(forbidden)
	return forbidden, nil
}

// Require returns an error if [Forbidden] returns all of the topics.
func Require(ctx context.Context, tc *transport.Client, op kmsg.ACLOperation, topics ...string) error {
	forbidden, err := Forbidden(ctx, tc, op, topics...)
	if err != nil || slices.ContainsFunc(topics, func(t string) bool { return !slices.Contains(forbidden, t) }) {
		return err
	}
	return deniedEach(kerr.TopicAuthorizationFailed, op, forbidden)
}

func deniedEach(err error, op kmsg.ACLOperation, topics []string) error {
	errs := make([]error, len(topics))
	for i, topic := range topics {
		errs[i] = transport.DeniedTopic(err, op, topic)
	}
	return errors.Join(errs...)
}

// NameReadACL names the missing ACL if a group has rejected a member that reads topics. The
// coordinator does not say which topic is forbidden, so that takes a request.
func NameReadACL(ctx context.Context, tc *transport.Client, err error, group string, topics []string) error {
	if !errors.Is(err, kerr.TopicAuthorizationFailed) {
		return transport.DeniedGroup(err, kmsg.ACLOperationRead, group)
	}
	ctx, cancel := context.WithTimeout(ctx, CheckTimeout)
	defer cancel()
	named := transport.DeniedTopic(err, kmsg.ACLOperationRead, topics...)
	if named == err { //nolint:errorlint // identity comparison: it had a name
		return err
	}
	if forbidden, _ := Forbidden(ctx, tc, kmsg.ACLOperationRead, topics...); len(forbidden) > 0 {
		return deniedEach(err, kmsg.ACLOperationRead, forbidden)
	}
	return named
}

// NameIDsACL rewords an authorization error for one of a loop's transactional IDs, because an ACL on
// that ID alone would not help. base is what they all begin with, without the slash.
func NameIDsACL(err error, base string) error {
	if !errors.Is(err, kerr.TransactionalIDAuthorizationFailed) {
		return err
	}
	return &idsError{base + "/", err}
}

type idsError struct {
	prefix string
	err    error
}

func (e *idsError) Error() string {
	return fmt.Sprintf("missing WRITE ACL on the transactional IDs with the prefix %q: %v", e.prefix, kerr.TransactionalIDAuthorizationFailed)
}

func (e *idsError) Unwrap() error { return e.err }
