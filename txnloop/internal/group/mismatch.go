package group

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/query"
)

// nameMismatch adds the cause to the error of a join that does not fit the existing group. If the name belongs to a
// share group, Kafka fails a classic join with the same code as one without a common balancer. It fails a join under
// KIP-848 with GROUP_ID_NOT_FOUND.
func (ms *membership) nameMismatch(err error) error {
	isInconsistent := errors.Is(err, kerr.InconsistentGroupProtocol)
	mayBeOtherType := isInconsistent || errors.Is(err, kerr.GroupIDNotFound)
	switch {
	case mayBeOtherType && ms.isShareGroup():
		return fmt.Errorf("the name %q belongs to a share group: use another name, or delete that group: %w", ms.cfg.Group, err)
	case isInconsistent:
		return fmt.Errorf("the group's members have no balancer in common: pass kgo.Balancers to ConsumerGroup with one that the others use, such as kgo.RangeBalancer(): %w", err)
	}
	return err
}

// isShareGroup reports whether the coordinator has a share group with the group's name.
func (ms *membership) isShareGroup() bool {
	ctx, cancel := context.WithTimeout(ms.ctx, query.CheckTimeout)
	defer cancel()
	res := ms.tc.Lookup().Do(ctx, query.ShareGroupMembersCall(ms.cfg.Group))
	readsHiddenTopic := errors.Is(res.Err, kerr.TopicAuthorizationFailed)
	return res.Err == nil || readsHiddenTopic
}
