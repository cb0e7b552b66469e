package claimlog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// progress returns the group's progress in topics. Partitions that it has never read are omitted,
// and the result is empty if the group does not exist. failed has the partitions for which the
// coordinator returned an error code, such as those without a leader. Their Start is -1.
//
// Finished is computed from the lag that the group coordinator reports and from the partitions'
// end offsets, which take separate requests. If records arrive in between, Finished is too small
// with endsFirst, and too large without.
func (l *Log) progress(ctx context.Context, topics []string, endsFirst bool) (_ map[Partition]Progress, failed map[Partition]error, err error) {
	var ends map[Partition]int64
	if endsFirst {
		ends, err = l.ends(ctx, topics)
		if err != nil {
			return nil, nil, err
		}
	}
	starts, err := l.starts(ctx)
	if err == nil && !endsFirst {
		ends, err = l.ends(ctx, topics)
	}
	if err != nil {
		return nil, nil, err
	}
	progress := make(map[Partition]Progress)
	failed = make(map[Partition]error)
	for p, at := range starts {
		if at.ErrorCode != 0 {
			failed[p] = kerr.ErrorForCode(at.ErrorCode)
		}
		now := Progress{Start: at.StartOffset, Finished: -1}
		end, hasEnd := ends[p]
		hasLag := at.StartOffset >= 0 && at.Lag >= 0 // Kafka 4.1 reports no lag
		if hasEnd && hasLag {
			now.Finished = max(now.Start, end-at.Lag)
		}
		progress[p] = now
	}
	return progress, failed, nil
}

// starts queries the coordinator for the start offset and lag of the group's partitions.
func (l *Log) starts(ctx context.Context) (map[Partition]kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition, error) {
	res := l.tc.Lookup().Do(ctx, query.ShareGroupOffsetsCall(l.group))
	switch {
	case errors.Is(res.Err, kerr.GroupIDNotFound):
		return nil, nil //nolint:nilnil // an empty map
	case errors.Is(res.Err, kerr.GroupAuthorizationFailed):
		return nil, groupError{transport.DeniedGroup(res.Err, kmsg.ACLOperationRead, l.group)}
	case res.Err != nil:
		return nil, fmt.Errorf("describing the offsets of share group %q: %w", l.group, res.Err)
	}
	starts := make(map[Partition]kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition)
	for _, g := range res.Resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups {
		for _, t := range g.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode != 0 {
					p.StartOffset = -1
				}
				starts[Partition{t.TopicID, p.Partition}] = p
			}
		}
	}
	return starts, nil
}

// ends returns the end offsets of the topics' partitions, omitting those whose leader does not
// respond.
func (l *Log) ends(ctx context.Context, topics []string) (map[Partition]int64, error) {
	return l.listOffsets(ctx, topics, request.Latest, func(Partition) bool { return true })
}

// listOffsets returns the start or end offsets of the topics' wanted partitions, omitting those that have
// no leader or whose leader does not respond.
func (l *Log) listOffsets(ctx context.Context, topics []string, which int64, wanted func(Partition) bool) (map[Partition]int64, error) {
	offsets := make(map[Partition]int64)
	for _, name := range topics {
		t, err := l.tc.Topic(ctx, name)
		if err != nil {
			return nil, err
		}
		byLeader := make(map[int32][]int32)
		for i, p := range t.Partitions {
			if p.Leader >= 0 && wanted(Partition{t.ID, int32(i)}) {
				byLeader[p.Leader] = append(byLeader[p.Leader], int32(i))
			}
		}
		for leader, partitions := range byLeader {
			res := l.tc.Lookup().Do(ctx, query.ListOffsetsCall(leader, name, which, request.ReadUncommitted, partitions...))
			if res.Err != nil {
				continue
			}
			for index, offset := range query.OffsetsOf(res.Resp) {
				offsets[Partition{t.ID, index}] = offset
			}
		}
	}
	return offsets, nil
}

// learnProgress records the group's progress in the topics passed to CheckProgress.
func (l *Log) learnProgress(ctx context.Context) error {
	l.mu.Lock()
	topics := slices.Collect(maps.Keys(l.topics))
	generation := l.view.Generation(l.group)
	l.mu.Unlock()
	progress, _, err := l.progress(ctx, topics, true)
	if err == nil {
		err = l.ReadToEnd(ctx) // read the claims on the offsets that the group has passed
	}
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.view.Generation(l.group) != generation {
		return nil // the response may predate a reset, and would make the new generation skip records
	}
	var passed, unclaimed int64
	for p, now := range progress {
		all, missing := l.view.Unclaimed(l.group, p, now.Start)
		passed += all
		unclaimed += missing
		if l.keepsGaps {
			l.view.AdvanceVerified(l.group, p, now)
		} else {
			l.view.Advance(l.group, p, now)
		}
	}
	// Transaction markers and deleted records need no claim, but are rarely this numerous.
	isMostlyUnclaimed := passed >= 1000 && unclaimed > passed*3/4
	if isMostlyUnclaimed && !l.warnedUnclaimed && !l.keepsGaps {
		l.warnedUnclaimed = true
		l.tc.Logger().Log(kgo.LogLevelWarn, "the share group has finished many records without a claim; if a member reads without ClaimLog, or with another topic, records are processed twice",
			"group", l.group, "topic", l.topic, "offsets", passed, "without_claim", unclaimed)
	}
	return nil
}

// startTimeout is how long the brokers may report no start offset for a partition that had one.
// That happens while its share coordinator moves, but also when the group was recreated.
const startTimeout = 20 * time.Second

// CheckProgress returns an ErrConfig if, in any of the topics, the group was rewound to records
// that are done, since all of them would be skipped. As long as the brokers cannot tell for some
// partition, it waits, and passes the reason to waiting. Calls must not overlap.
func (l *Log) CheckProgress(ctx context.Context, topics []string, waiting func(why error)) error {
	waitLog := transport.NewWaitLog(l.tc.Logger(), "the share group's start offsets")
	for failures := 1; ; failures++ {
		err := l.compareProgress(ctx, topics)
		switch {
		case errors.Is(err, errUnavailable):
			l.noStartSince = time.Time{}
		case !errors.Is(err, errNoStart):
			l.noStartSince = time.Time{}
			return err
		case l.noStartSince.IsZero():
			l.noStartSince = time.Now()
		case time.Since(l.noStartSince) > startTimeout:
			return fmt.Errorf("%w: %w (if a partition of __share_group_state is offline, wait for it instead)", errReset, err)
		}
		waiting(err)
		waitLog.Failed(err, "group", l.group)
		if !wait.Linear(200*time.Millisecond, time.Second).Sleep(ctx, failures) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

var (
	errNoStart     = errors.New("the brokers report no start offset")
	errUnavailable = errors.New("waiting for the share group's start offset")
)

// compareProgress makes one attempt of CheckProgress. It returns an errReset if the group was rewound, and
// an errNoStart or errUnavailable if the brokers cannot tell.
//
// It reads the log before it queries the group. In the opposite order, other members could make progress
// in between, and the group would appear to be behind the log.
func (l *Log) compareProgress(ctx context.Context, topics []string) error {
	if err := l.ReadToEnd(ctx); err != nil { // it may have a new generation
		return err
	}
	l.mu.Lock()
	reached := l.view.reached(l.group)
	l.mu.Unlock()
	progress, failed, err := l.progress(ctx, topics, false)
	if err != nil {
		return err
	}
	// The coordinator omits a topic that was deleted or may not be described, which the cache may still have.
	select {
	case <-l.tc.RefreshTopics(topics...):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	for _, name := range topics {
		t, err := l.tc.Topic(ctx, name)
		if err != nil {
			return err
		}
		for i := range t.Partitions {
			p := Partition{t.ID, int32(i)}
			had, anyDone := reached[p]
			now, inGroup := progress[p]
			switch {
			case !anyDone, inGroup && !had.isAheadOf(now):
			case failed[p] != nil:
				return fmt.Errorf("%w in partition %d of topic %q: %w", errUnavailable, i, name, failed[p])
			case !inGroup:
				return fmt.Errorf("%w: the group has no offsets for partition %d of topic %q, which is done up to offset %d", errReset, i, name, had.lastDone)
			case now.Start < 0:
				return fmt.Errorf("%w for partition %d of topic %q, which is done up to offset %d", errNoStart, i, name, had.lastDone)
			default:
				return fmt.Errorf("%w: partition %d of topic %q begins at offset %d, and is done up to offset %d", errReset, i, name, now.Start, had.lastDone)
			}
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, name := range topics {
		l.topics[name] = true
	}
	return nil
}
