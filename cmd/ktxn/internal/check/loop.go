package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/shell"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
)

func (c *checker) checkLoop(ctx context.Context) {
	c.acl(kmsg.ACLOperationRead, groupResource(c.Group), c.permitsGroup(ctx), "")
	c.checkGroupType(ctx)
	c.checkIDs(ctx)
	if len(c.Inputs) == 0 {
		c.add("input topics", Unverified, "none is named", "add --topic")
	}
	for _, name := range c.Inputs {
		c.checkTopic(ctx, name, kmsg.ACLOperationRead)
	}
	for _, name := range c.Outputs {
		c.checkTopic(ctx, name, kmsg.ACLOperationWrite)
	}
	if c.DeadLetters != "" {
		c.checkDeadLetters(ctx)
	}
	if c.Share {
		c.checkShareSettings(ctx)
		c.checkClaimLog(ctx)
	}
	if c.mayLoseMarkers {
		c.checkRepairACLs(ctx)
	}
	if c.Changelog != "" {
		c.checkChangelog(ctx)
	}
}

func (c *checker) checkTopic(ctx context.Context, name string, op kmsg.ACLOperation) topicInfo {
	t := c.describeTopic(ctx, name)
	switch {
	case errors.Is(t.err, kerr.UnknownTopicOrPartition):
		c.add("topic "+name, Missing, "it does not exist", c.tools.Command("kafka-topics.sh", "--create", "--topic", name))
	case errors.Is(t.err, kerr.TopicAuthorizationFailed):
		c.add("topic "+name, Unverified, "cannot tell whether it exists without an ACL on it", "")
	}
	c.acl(op, topicResource(name), t.permits(op), "")
	return t
}

// checkGroupType checks that no group of another kind has the loop's group name.
// It adds a result only for a conflict, or if it cannot tell.
func (c *checker) checkGroupType(ctx context.Context) {
	name := "group " + c.Group
	responses, err := c.sendToEach(ctx, transport.Call{
		New:  func() kmsg.Request { return kmsg.NewPtrListGroupsRequest() },
		Code: func(r kmsg.Response) (int16, string) { return r.(*kmsg.ListGroupsResponse).ErrorCode, "" },
	})
	for _, resp := range responses {
		for _, g := range resp.(*kmsg.ListGroupsResponse).Groups {
			if g.Group != c.Group {
				continue
			}
			c.isGroupListed = true
			switch kind := strings.ToLower(g.GroupType); {
			case kind == "share" && !c.Share:
				c.add(name, Missing, "it is a share group", "use another name, or add --share")
			case kind != "share" && c.Share:
				c.add(name, Missing, "the name belongs to a group that is not a share group", "use another name")
			}
			return
		}
	}
	if len(responses) < len(c.brokers) {
		c.add(name, Unverified, fmt.Sprint("cannot tell whether another kind of group has the name: ", cmp.Or(err, errNotListed)), "")
	}
}

var errNotListed = errors.New("not every broker has listed its groups")

func (c *checker) checkDeadLetters(ctx context.Context) {
	const limit = "max.message.bytes"
	name := "topic " + c.DeadLetters
	isInput := slices.Contains(c.Inputs, c.DeadLetters)
	isClaimLog := c.Share && c.DeadLetters == c.ClaimLog
	if isInput || isClaimLog {
		c.add(name, Missing, "the dead-letter topic must not be an input topic or the claim log", "use another topic")
		return
	}
	t := c.checkTopic(ctx, c.DeadLetters, kmsg.ACLOperationWrite)
	if t.err != nil {
		return
	}
	const op = kmsg.ACLOperationDescribeConfigs
	c.acl(op, topicResource(c.DeadLetters), t.permits(op), "dead letters lose timestamps that are older than a minute")
	sizeOf := func(topic string) (int64, error) {
		settings, err := c.settings(ctx, kmsg.ConfigResourceTypeTopic, topic)
		size, _ := settings.Int(limit)
		return size, transport.DeniedTopic(err, op, topic)
	}
	name = limit + " of " + c.DeadLetters
	have, err := sizeOf(c.DeadLetters)
	var largest int64
	for _, input := range c.Inputs {
		if err == nil {
			var size int64
			size, err = sizeOf(input)
			largest = max(largest, size)
		}
	}
	const room = 64 << 10 // for the headers that describe the error
	switch {
	case err != nil:
		c.add(name, Unverified, err.Error(), "")
	case have <= largest:
		c.add(name, Warning, fmt.Sprintf("it is %d and an input's is %d, so a large dead letter can end the loop", have, largest),
			c.tools.Command("kafka-configs.sh", "--alter", "--topic", c.DeadLetters, "--add-config", limit+"="+strconv.FormatInt(largest+room, 10)))
	default:
		c.add(name, OK, "", "")
	}
}

// checkShareSettings checks the share group's offset reset and isolation level.
// It follows the members' rule: they replace a default that nobody has chosen, but not the start
// of a group that has progress.
func (c *checker) checkShareSettings(ctx context.Context) {
	settings, err := c.settings(ctx, kmsg.ConfigResourceTypeGroupConfig, c.Group)
	for _, s := range groupconfig.RiskyDefaults {
		set := c.tools.Command("kafka-configs.sh", "--alter", "--group", c.Group, "--add-config", s.Name+"="+s.Safe)
		switch value := settingOf(settings, s.Name); {
		case errors.Is(err, kerr.GroupAuthorizationFailed):
			c.add(s.Name, Warning, "missing DESCRIBE_CONFIGS ACL on the group, so members fail unless they have AssumeGroupIsSetUp", c.grant(kmsg.ACLOperationDescribeConfigs, groupResource(c.Group)))
		case err != nil:
			c.add(s.Name, Unverified, err.Error(), "")
		case s.IsChosen(settings):
			c.add(s.Name, OK, value, "")
		case s == groupconfig.Start && c.hasProgress(ctx):
			c.add(s.Name, Missing, "it was never chosen, and the group has progress; earliest delivers the history of the partitions that it has not read", set)
		default:
			c.add(s.Name, Unverified, fmt.Sprintf("the first member sets it to %s if it has the ALTER_CONFIGS ACL on the group", s.Safe), set)
		}
	}
}

// hasProgress reports whether the share group is known to have progress. Other checks report why it cannot be read.
func (c *checker) hasProgress(ctx context.Context) bool {
	if !c.isGroupListed { // looking for its coordinator would create __consumer_offsets on a new cluster
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	hasProgress, _ := query.ShareGroupHasProgress(ctx, c.tc, c.Group)
	return hasProgress
}

func (c *checker) checkClaimLog(ctx context.Context) {
	name := "claim log " + c.ClaimLog
	t := c.describeTopic(ctx, c.ClaimLog)
	log := topicResource(c.ClaimLog)
	exists := !errors.Is(t.err, kerr.UnknownTopicOrPartition)
	create := shell.Join("ktxn", "claims", "create", "--claim-log", c.ClaimLog)
	switch {
	case c.hasShareAcks && t.err != nil:
		c.add(name, OK, "not needed with transactional acknowledgements", "")
		return
	case !exists && c.hasProgress(ctx):
		c.add(name, Missing, "it does not exist, and members create none for a group that has progress", create)
		return
	case !exists:
		c.add(name, Unverified, "the first member creates it if it has the CREATE ACL on the topic", create)
		return
	}
	c.acl(kmsg.ACLOperationRead, log, t.permits(kmsg.ACLOperationRead), "")
	c.acl(kmsg.ACLOperationWrite, log, t.permits(kmsg.ACLOperationWrite), "")
	c.acl(kmsg.ACLOperationDelete, log, t.permits(kmsg.ACLOperationDelete), "the claim log keeps growing")
	if errors.Is(t.permits(kmsg.ACLOperationRead), errDenied) {
		c.add(name, Unverified, "missing READ ACL on the topic", "")
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	switch state, err := claimlog.Inspect(ctx, c.tc, c.ClaimLog, c.Group); {
	case err != nil:
		c.add(name, Unverified, err.Error(), "")
	case state.Misconfigured != nil:
		c.add(name, Missing, state.Misconfigured.Error(), "")
	case state.Unreadable != nil:
		c.add(name, Missing, state.Unreadable.Error(), "")
	case state.Group != nil && state.Group.Rewound != nil:
		c.add(name, Missing, state.Group.Rewound.Error(), "")
	case state.ConfigsHidden:
		c.add(name, Unverified, "cannot read its settings: missing DESCRIBE_CONFIGS ACL on the topic", c.grant(kmsg.ACLOperationDescribeConfigs, log))
	default:
		c.add(name, OK, "", "")
	}
}
