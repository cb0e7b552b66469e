package dlq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/coordquery"
	"github.com/ktxn/ktxn/internal/kafka/request"
)

// Groups are the consumer groups and share groups of a cluster.
type Groups struct {
	// MayBeHidden reports that a missing DESCRIBE ACL may hide groups.
	MayBeHidden bool
	// Err is any other reason why groups may be missing.
	Err error

	byTopic map[string][]group // sorted by name
}

type group struct {
	name       string
	isShare    bool
	isEmpty    bool
	committed  []string // the topics in which it has offsets
	subscribed []string // the topics of its live members
}

// FindGroups describes all groups that it can.
func FindGroups(ctx context.Context, cl *kgo.Client) *Groups {
	adm := kadm.NewClient(cl)
	listed, err := adm.ListGroups(ctx)
	all := make([]group, len(listed))
	var running errgroup.Group
	var isDenied atomic.Bool
	running.SetLimit(32)
	for i, l := range listed.Sorted() {
		running.Go(func() (err error) {
			all[i], err = coordquery.Retry(ctx, func() (group, error) { return describeGroup(ctx, adm, l) })
			switch {
			case isAuthError(err):
				isDenied.Store(true)
			case err != nil && !errors.Is(err, kerr.GroupIDNotFound):
				return fmt.Errorf("describing group %q: %w", l.Group, err)
			}
			return nil
		})
	}
	gs := &Groups{Err: running.Wait()}
	gs.byTopic = groupsByTopic(all)
	if err != nil && !isAuthError(err) {
		gs.Err = fmt.Errorf("listing groups: %w", err)
	}
	gs.MayBeHidden = isDenied.Load() || isAuthError(err) || isClusterHidden(ctx, cl)
	return gs
}

func groupsByTopic(all []group) map[string][]group {
	byTopic := make(map[string][]group)
	for _, g := range all {
		topics := slices.Concat(g.committed, g.subscribed)
		slices.Sort(topics)
		for _, topic := range slices.Compact(topics) {
			byTopic[topic] = append(byTopic[topic], g)
		}
	}
	return byTopic
}

func isAuthError(err error) bool {
	return errors.Is(err, kerr.GroupAuthorizationFailed) || errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.ClusterAuthorizationFailed)
}

// isClusterHidden reports that DESCRIBE on the cluster is missing. ListGroups then omits groups silently.
func isClusterHidden(ctx context.Context, cl *kgo.Client) bool {
	resp, err := request.DescribeCluster().RequestWith(ctx, cl)
	// The operations are negative if the broker does not report them.
	return err == nil && resp.ClusterAuthorizedOperations >= 0 && resp.ClusterAuthorizedOperations&(1<<kmsg.ACLOperationDescribe) == 0
}

func describeGroup(ctx context.Context, adm *kadm.Client, l kadm.ListedGroup) (group, error) {
	kind := strings.ToLower(l.GroupType)
	g := group{name: l.Group, isShare: kind == "share", isEmpty: l.State == "Empty"}
	if g.isShare {
		offsets, offsetsErr := adm.DescribeShareGroupOffsets(ctx, g.name)
		for topic := range offsets[g.name].Offsets {
			g.committed = append(g.committed, topic)
		}
		described, err := adm.DescribeShareGroups(ctx, g.name)
		g.subscribed = described.SubscribedTopics()
		return g, cmp.Or(offsetsErr, offsets[g.name].Err, err, described.Error())
	}
	offsets, err := adm.FetchOffsets(ctx, g.name)
	g.committed = offsets.Partitions().Topics()
	switch {
	case err != nil, g.isEmpty, kind == "streams":
		return g, err
	case kind == "consumer":
		described, err := adm.DescribeConsumerGroups(ctx, g.name)
		g.subscribed = append(described.SubscribedTopics(), described.AssignedPartitions().Topics()...) // for a regular expression
		return g, cmp.Or(err, described.Error())
	}
	described, err := adm.DescribeGroups(ctx, g.name)
	g.subscribed = described.JoinTopics()
	return g, cmp.Or(err, described.Error())
}

// Readers are the groups that have offsets in a topic or subscribe to it.
type Readers struct {
	topic  string
	groups []group
}

// ReadersOf returns a topic's readers.
func (gs *Groups) ReadersOf(topic string) Readers { return Readers{topic, gs.byTopic[topic]} }

// Has reports whether a group is known to read the topic. Old offsets do not count if the group's members
// now subscribe to other topics only.
func (rs Readers) Has(name string) bool {
	return slices.ContainsFunc(rs.groups, func(g group) bool {
		return g.name == name && (len(g.subscribed) == 0 || slices.Contains(g.subscribed, rs.topic))
	})
}

// IsIdle reports whether a reader has no members.
func (rs Readers) IsIdle(name string) bool {
	return slices.ContainsFunc(rs.groups, func(g group) bool { return g.name == name && g.isEmpty })
}

// Except returns the names of all readers but one.
func (rs Readers) Except(name string) (others []string) {
	for _, g := range rs.groups {
		if g.name != name {
			others = append(others, g.name)
		}
	}
	return others
}

// OwnerOf returns the group that has failed to process a letter, or "" if that is not known.
//
// A letter may have only a connector.name. That is a loop's group, while the group of a connector or sink is
// connect-NAME by default. But a sink named billing may use any share group, beside an unrelated group billing.
// So a name counts only if no other reader of the source could have written the letter.
func (gs *Groups) OwnerOf(l Letter) (owner string) {
	if l.Group != "" || gs.MayBeHidden || gs.Err != nil {
		return l.Group
	}
	name, isOurs := l.Connector(), !l.isFromConnect()
	for _, g := range gs.byTopic[l.SourceTopic] {
		isNamed := g.name == "connect-"+name || isOurs && g.name == name
		switch {
		case isNamed && owner == "":
			owner = g.name
		case isNamed, isOurs && g.isShare:
			return ""
		}
	}
	return owner
}
