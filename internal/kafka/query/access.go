package query

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Require returns an error that names the missing ACLs if the user lacks op on every one of the topics. One permitted
// topic is enough to pass.
func Require(ctx context.Context, tc *transport.Client, op kmsg.ACLOperation, topics ...string) error {
	forbidden, err := Forbidden(ctx, tc, op, topics...)
	if err != nil {
		return err
	}
	isPermitted := func(topic string) bool { return !slices.Contains(forbidden, topic) }
	if slices.ContainsFunc(topics, isPermitted) {
		return nil
	}
	return deniedEach(kerr.TopicAuthorizationFailed, op, forbidden)
}

// deniedEach joins one error per topic, which wraps err and names the missing ACL.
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
	if named == err { //nolint:errorlint // identity comparison: err names its ACL already
		return err
	}
	if forbidden, _ := Forbidden(ctx, tc, kmsg.ACLOperationRead, topics...); len(forbidden) > 0 {
		return deniedEach(err, kmsg.ACLOperationRead, forbidden)
	}
	return named
}
