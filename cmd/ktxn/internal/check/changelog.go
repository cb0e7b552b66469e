package check

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/shell"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/loop/changelog"
)

// TablePartition describes a partition of a changelog. An offset is -1 if there is none.
type TablePartition struct {
	Input     string `json:"input"`
	Partition int    `json:"partition"`
	Keys      int    `json:"keys"`
	Bytes     int64  `json:"bytes"`
	Offset    int64  `json:"offset"`
	ResetTo   int64  `json:"reset_to"`
}

func (c *checker) checkChangelog(ctx context.Context) {
	topics := changelog.Topics{Spec: changelog.Spec{Changelog: c.Changelog, Lifetime: c.ExpireAfter}, Client: c.tc, Input: c.Inputs[0]}
	if !c.checkChangelogTopic(ctx, topics) {
		return
	}
	findings, err := c.examine(ctx, topics)
	if err != nil {
		c.add("partitions of changelog "+c.Changelog, Unverified, err.Error(), "")
		return
	}
	for i, f := range findings {
		c.addPartition(i, f)
	}
	c.addReset(findings)
}

// checkChangelogTopic reports whether the partitions can be examined. An operator needs no WRITE ACL for that.
func (c *checker) checkChangelogTopic(ctx context.Context, topics changelog.Topics) bool {
	name := "changelog " + c.Changelog
	t := c.describeTopic(ctx, c.Changelog)
	log := topicResource(c.Changelog)
	if !errors.Is(t.err, kerr.UnknownTopicOrPartition) {
		c.acl(kmsg.ACLOperationRead, log, t.permits(kmsg.ACLOperationRead), "")
		c.acl(kmsg.ACLOperationWrite, log, t.permits(kmsg.ACLOperationWrite), "")
	}
	if errors.Is(t.permits(kmsg.ACLOperationRead), errDenied) {
		c.add(name, Unverified, "missing READ ACL on the topic", "")
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	warning, err := topics.Check(ctx)
	if errors.Is(err, kerr.TopicAuthorizationFailed) && errors.Is(t.permits(kmsg.ACLOperationWrite), errDenied) {
		err = nil // reported above, and Check tests it last
	}
	switch {
	case changelog.IsFinal(err):
		c.add(name, Missing, strings.TrimPrefix(err.Error(), fmt.Sprintf("changelog %q: ", c.Changelog)), c.expiryAdvice(ctx))
	case err != nil:
		c.add(name, Unverified, err.Error(), "")
	case warning == changelog.ConfigsHidden:
		c.add(name, Unverified, "cannot read its settings: missing DESCRIBE_CONFIGS ACL on the topic", c.grant(kmsg.ACLOperationDescribeConfigs, log))
	default:
		c.add(name, OK, warning, "")
	}
	return err == nil
}

// expiryAdvice keeps an operator from changing the settings of a table with ExpireAfter, which only look wrong.
func (c *checker) expiryAdvice(ctx context.Context) string {
	settings, _ := c.settings(ctx, kmsg.ConfigResourceTypeTopic, c.Changelog)
	if policy := settingOf(settings, "cleanup.policy"); c.ExpireAfter == 0 && strings.Contains(policy, "compact") && strings.Contains(policy, "delete") {
		return "if the table has state.ExpireAfter, change nothing yet, and add --expire-after"
	}
	return ""
}

func (c *checker) examine(ctx context.Context, topics changelog.Topics) ([]changelog.Finding, error) {
	lookupCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	found, err := query.LookUpTopics(lookupCtx, c.tc, []string{topics.Input})
	if err == nil {
		err = found[topics.Input].Err
	}
	if err != nil {
		return nil, fmt.Errorf("input topic %s: %w", topics.Input, err)
	}
	if _, err := c.offsetTopics(ctx); err != nil { // or each partition would fail with this
		return nil, err
	}
	return topics.Examine(ctx, c.offsetsIn(topics.Input, found[topics.Input].ID))
}

func (c *checker) addPartition(index int, f changelog.Finding) {
	r := Result{
		Check: fmt.Sprintf("changelog %s partition %d", c.Changelog, index), Status: OK,
		Detail: fmt.Sprintf("%s, %s", countOf(int64(f.Keys), "key"), countOf(f.Bytes, "byte")),
		Table:  &TablePartition{c.Inputs[0], index, f.Keys, f.Bytes, f.Offset, f.ResetTo},
	}
	switch {
	case f.Verdict == changelog.Undecided:
		r.Status = Unverified
		r.Detail += " read; " + f.Reason
	case f.Verdict == changelog.Mismatch:
		r.Status = Missing
		r.Detail += "; it does not belong to the group's offset: " + f.Reason
		r.Fix = f.Remedy
	case f.Verdict == changelog.MatchesWhileActive:
		r.Detail += "; the group is committing, and the values fit the changelog's last checkpoint"
	case f.Offset < 0:
		r.Detail += "; the group has no offset"
	default:
		r.Detail += fmt.Sprint("; it belongs to offset ", f.Offset)
	}
	if f.Deleted > 0 {
		r.Detail += fmt.Sprintf("; retention can have deleted the %s that the last commit had in addition", countOf(int64(f.Deleted), "key"))
	}
	if f.ResetTo >= 0 {
		r.Fix = fmt.Sprint("reset this partition's offset to ", f.ResetTo)
	}
	c.results = append(c.results, r)
}

func countOf(n int64, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}

// addReset adds one command for all partitions that a reset would repair. It leaves out the others, because a reset
// erases an offset's metadata. Kafka's tool takes different offsets only from a file.
func (c *checker) addReset(findings []changelog.Finding) {
	var rows []string
	for i, f := range findings {
		if f.ResetTo >= 0 {
			rows = append(rows, fmt.Sprintf("%s,%d,%d", c.Inputs[0], i, f.ResetTo))
		}
	}
	if len(rows) == 0 {
		return
	}
	const file = "ktxn-offsets.csv"
	c.add("offsets of group "+c.Group, Missing,
		fmt.Sprintf("to continue where the table is, stop the loop, reset %d of %s, and check again", len(rows), countOf(int64(len(findings)), "partition")),
		shell.Join(append([]string{"printf", `%s\n`}, rows...)...)+" > "+file+" && "+
			c.tools.Command("kafka-consumer-groups.sh", "--reset-offsets", "--group", c.Group, "--from-file", file, "--execute"))
}
