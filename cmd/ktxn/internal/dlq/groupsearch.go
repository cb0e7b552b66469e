package dlq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/coordquery"
	"github.com/ktxn/ktxn/internal/kafka/request"
)

const (
	// groupsPerRequest limits the size of a response, which has all offsets or members of each group.
	groupsPerRequest = 250
	// requestTimeout bounds each request, including its retries. Only the caller's context bounds a whole search.
	requestTimeout = time.Minute
)

// groupSearch describes many groups in each request, except for the offsets of share groups. It sends its own
// requests, because kadm drops the rest of a response after one group that the principal may not describe.
type groupSearch struct {
	cl       *kgo.Client
	isDenied atomic.Bool
}

// groupBatch holds the groups of one request by name.
type groupBatch map[string]*group

// FindGroups describes all groups that it can.
func FindGroups(ctx context.Context, cl *kgo.Client) *Groups {
	s := &groupSearch{cl: cl}
	all, listErr := s.list(ctx)
	var running errgroup.Group
	running.SetLimit(16)
	for chunk := range slices.Chunk(all, groupsPerRequest) {
		running.Go(func() error { return s.describe(ctx, chunk) })
	}
	shareErr := s.findShareOffsets(ctx, all)
	gs := &Groups{Err: cmp.Or(listErr, running.Wait(), shareErr)}
	gs.byTopic = groupsByTopic(all)
	isAllowed, isKnown := mayDescribeCluster(ctx, cl)
	gs.MayBeHidden = s.isDenied.Load() || isKnown && !isAllowed
	gs.IsComplete = isAllowed && !gs.MayBeHidden && gs.Err == nil
	return gs
}

// mayDescribeCluster checks the ACL without which ListGroups omits groups silently.
func mayDescribeCluster(ctx context.Context, cl *kgo.Client) (isAllowed, isKnown bool) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := request.DescribeCluster().RequestWith(ctx, cl)
	// The operations are negative if the broker does not report them.
	if err != nil || resp.ErrorCode != 0 || resp.ClusterAuthorizedOperations < 0 {
		return false, false
	}
	return resp.ClusterAuthorizedOperations&(1<<kmsg.ACLOperationDescribe) != 0, true
}

// list returns the groups sorted by name. If a broker fails, it returns those of the others.
func (s *groupSearch) list(ctx context.Context) (all []group, _ error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	listed, err := kadm.NewClient(s.cl).ListGroups(ctx)
	for _, l := range listed.Sorted() {
		kind := groupKind(strings.ToLower(l.GroupType))
		all = append(all, group{name: l.Group, kind: kind, coordinator: l.Coordinator, isEmpty: l.State == "Empty"})
	}
	err = s.unlessHidden(err)
	if err != nil {
		return all, fmt.Errorf("listing groups: %w", err)
	}
	return all, nil
}

// unlessHidden returns nil for the error of a group that is gone, or that the principal may not describe.
func (s *groupSearch) unlessHidden(err error) error {
	switch {
	case errors.Is(err, kerr.GroupAuthorizationFailed), errors.Is(err, kerr.TopicAuthorizationFailed), errors.Is(err, kerr.ClusterAuthorizationFailed):
		s.isDenied.Store(true)
	case !errors.Is(err, kerr.GroupIDNotFound):
		return err
	}
	return nil
}

// groupQuery is one kind of request for several groups.
type groupQuery struct {
	appliesTo func(g *group) bool
	request   func(names []string) kmsg.Request
	// read calls found for each group in a response.
	read func(resp kmsg.Response, found func(name string, code int16, topics []string))
	// field returns where a group keeps the topics.
	field func(g *group) *[]string
}

func (s *groupSearch) describe(ctx context.Context, groups []group) (failed error) {
	for _, q := range groupQueries {
		batch := make(groupBatch)
		for i := range groups {
			if g := &groups[i]; q.appliesTo(g) {
				batch[g.name] = g
			}
		}
		if len(batch) > 0 {
			failed = cmp.Or(failed, s.query(ctx, s.cl, q, batch))
		}
	}
	return failed
}

// query sends one request for the groups of a batch, and stores the topics in them.
func (s *groupSearch) query(ctx context.Context, cl *kgo.Client, q groupQuery, batch groupBatch) error {
	names := slices.Sorted(maps.Keys(batch))
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := coordquery.Retry(ctx, func() (_ struct{}, failed error) {
		for _, shard := range cl.RequestSharded(ctx, q.request(names)) {
			if err := s.unlessHidden(shard.Err); err != nil {
				failed = cmp.Or(failed, fmt.Errorf("describing groups: %w", err))
			}
			if shard.Resp == nil {
				continue
			}
			q.read(shard.Resp, func(name string, code int16, topics []string) {
				if err := s.unlessHidden(kerr.ErrorForCode(code)); err != nil {
					failed = cmp.Or(failed, fmt.Errorf("describing group %q: %w", name, err))
				} else if g := batch[name]; g != nil {
					*q.field(g) = topics
				}
			})
		}
		return struct{}{}, failed
	})
	return err
}
