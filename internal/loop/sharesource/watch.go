package sharesource

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/txn/markerrepair"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnsession"
)

// matchInterval is how often a regular expression is matched against the cluster's topics.
const matchInterval = 30 * time.Second

// subscribeMatching keeps the consumer subscribed to the topics that match, because a share group
// knows topics only by name.
func (s *Source) subscribeMatching(ctx context.Context) {
	var subscribed []string
	var delay time.Duration
	for wait.Sleep(ctx, delay) {
		topics, err := s.matchingTopics(ctx)
		if err == nil {
			added := slices.DeleteFunc(slices.Clone(topics), func(t string) bool { return slices.Contains(subscribed, t) })
			err = s.prepareFinder(ctx, added)
		}
		if err != nil {
			delay = wait.UpTo(s.cfg.MaxBackoff).After(4)
			if ctx.Err() == nil {
				s.cfg.Report(scheduler.Failure{Op: "list topics", Err: err, Backoff: delay})
			}
			continue
		}
		delay = matchInterval
		if !slices.Equal(topics, subscribed) {
			subscribed = topics
			s.consumer.Subscribe(topics...)
		}
	}
}

// matchingTopics returns the sorted topics that match the pattern, except for internal topics, the
// dead-letter topic and the claim log.
func (s *Source) matchingTopics(ctx context.Context) ([]string, error) {
	all, err := query.LookUpTopics(ctx, s.tc, nil)
	maps.DeleteFunc(all, func(name string, t query.Topic) bool {
		isReserved := strings.HasPrefix(name, "__") || name == s.cfg.DeadLetterTopic || name == door.Of(s.consumer).ClaimLog()
		return t.Err != nil || isReserved || !s.cfg.Pattern.MatchString(name)
	})
	return slices.Sorted(maps.Keys(all)), err
}

// prepareFinder starts the search for dropped records in topics, before the member subscribes to them.
//
// A Poll that is already waiting checks a new topic only when a record of it arrives. An idle topic would
// never be searched, and a busy one would get its baseline after its first records were fetched.
func (s *Source) prepareFinder(ctx context.Context, topics []string) error {
	if !s.HasClaimLog() || len(topics) == 0 {
		return nil
	}
	err := door.Of(s.consumer).CheckAhead(ctx, topics)
	if s.IsPermanent(err) || member.IsPermanent(err) {
		return nil // Poll repeats the check, and ends the member
	}
	return err
}

const (
	epochInterval = 100 * time.Millisecond // how often watchMembers reads the member's epoch, which needs no I/O
	sweepInterval = 10 * time.Second       // how often it queries the brokers while the epoch stays the same
	listTimeout   = 8 * time.Second        // how long the brokers may take to list their open transactions
)

// watchMembers aborts the open transactions of former members. When one leaves or is expelled, the
// others get a new epoch.
func (s *Source) watchMembers(ctx context.Context) {
	var sweptEpoch int32
	var sweptAt time.Time
	for wait.Sleep(ctx, epochInterval) {
		epoch := s.consumer.GroupMetadata().MemberEpoch
		isNewEpoch := epoch != sweptEpoch
		isDue := isNewEpoch || time.Since(sweptAt) > sweepInterval
		if epoch <= 0 || !isDue {
			continue
		}
		if isNewEpoch {
			s.adoptOrphans(ctx)
		}
		sweptEpoch = epoch
		sweptAt = time.Now()
		s.sweep(ctx)
	}
}

// adoptOrphans starts the repair of markers that Kafka lost for former members. Nobody uses their
// transactional IDs again, so their output would block readers forever.
func (s *Source) adoptOrphans(ctx context.Context) {
	sources.AdoptOrphans(ctx, s.cfg.Client, markerrepair.Orphans{
		Replaces: s.consumer.GroupMetadata().MemberID,
		IDs: func(ctx context.Context) ([]string, error) {
			ids, err := s.tc.TransactionalIDs(ctx)
			if err != nil {
				return nil, err
			}
			return s.ofFormerMembers(ctx, ids)
		},
	})
}

// sweep aborts the open transactions of former members, as far as their coordinators respond.
func (s *Source) sweep(ctx context.Context) {
	open, listErr := s.openIDs(ctx)
	sources.TakeOver(ctx, s.cfg.Client, func(ctx context.Context) ([]string, error) {
		ids, err := s.ofFormerMembers(ctx, open)
		return ids, errors.Join(listErr, err)
	}, s.cfg.Report)
}

// openIDs returns the group's transactional IDs that have an open transaction. It may return some along
// with an error.
func (s *Source) openIDs(ctx context.Context) (ids []string, _ error) {
	committer, err := txnsession.NewCommitter(s.cfg.Client)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	open, err := committer.Leftovers(ctx, s.cfg.IDPrefix+"/")
	for _, t := range open {
		ids = append(ids, t.TransactionalID)
	}
	return ids, err
}

// ofFormerMembers returns those of the transactional IDs whose member has left the group. They must
// have been listed before the call, or a member could join and begin a transaction in between.
func (s *Source) ofFormerMembers(ctx context.Context, ids []string) ([]string, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	members, err := s.members(ctx)
	if err != nil {
		return nil, err
	}
	self := s.consumer.GroupMetadata().MemberID
	return slices.DeleteFunc(ids, func(id string) bool {
		// With more slashes, it is the ID of another group whose name begins like this one's.
		rest, ours := strings.CutPrefix(id, s.cfg.IDPrefix+"/")
		memberID, turn, _ := strings.Cut(rest, "/")
		hasMemberForm := (turn == "0" || turn == "1") && len(memberID) == len(self)
		return !ours || !hasMemberForm || members[memberID]
	}), nil
}

// members returns the member IDs of the group.
func (s *Source) members(ctx context.Context) (map[string]bool, error) {
	described, err := query.ShareGroupMembers(ctx, s.tc, s.group)
	members := make(map[string]bool)
	for _, m := range described {
		members[m.MemberID] = true
	}
	return members, err
}

// watchHealth reports why the member cannot fetch, from the second failed check in a row until one passes.
func (s *Source) watchHealth(ctx context.Context) {
	ticker := time.NewTicker(query.CheckInterval)
	defer ticker.Stop()
	hadProblem := false
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		op, isUnreachable, err := s.checkHealth(ctx)
		persists := hadProblem && err != nil && ctx.Err() == nil
		hadProblem = err != nil
		s.healthMu.Lock()
		s.unreachable = persists && isUnreachable
		s.problem = nil
		if persists {
			s.problem = err
		}
		s.healthMu.Unlock()
		if persists {
			s.cfg.Report(scheduler.Failure{Op: op, Err: err})
		}
	}
}

// checkHealth returns why the member cannot fetch, or nil. op names the operation for the report, and
// isUnreachable means that the topics could not be looked up at all.
func (s *Source) checkHealth(ctx context.Context) (op string, isUnreachable bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, query.CheckTimeout)
	defer cancel()
	names := door.Of(s.consumer).Subscription()
	topics, err := query.LookUpTopics(ctx, s.tc, names)
	switch {
	case err != nil:
		return "poll", true, sources.Unreachable(err)
	case len(names) == 0:
		return "find topics", false, fmt.Errorf("no topic matches %q", s.cfg.Pattern)
	case sources.MissingTopics(topics) != nil:
		return "find topics", false, sources.MissingTopics(topics)
	}
	if err := door.Of(s.consumer).CheckFetching(s.hasPolled.Load()); err != nil {
		return "poll", false, err
	}
	if err := topicErrors(topics); err != nil {
		return "find topics", false, err
	}
	return "poll", false, s.checkSilence(ctx)
}

// topicErrors returns an error that names each topic whose lookup has failed, or nil.
func topicErrors(topics map[string]query.Topic) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(topics)) {
		if err := topics[name].Err; err != nil {
			errs = append(errs, fmt.Errorf("topic %q cannot be read: %w", name, err))
		}
	}
	return errors.Join(errs...)
}

// Health returns the result of the last health checks, and the assigned partitions whose leader is known.
// Their end offsets are unknown, and given as -1.
func (s *Source) Health() member.Health {
	s.healthMu.Lock()
	h := member.Health{Joined: !s.unreachable, Err: s.problem, PostponedErr: s.postponedErr, Ends: make(map[scheduler.PartitionID]int64)}
	s.healthMu.Unlock()
	assigned, isJoined := door.Of(s.consumer).Assignment()
	h.Joined = h.Joined && isJoined
	for _, p := range assigned {
		h.Ends[partitionID(p)] = -1
	}
	return h
}
