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

	"github.com/ktxn/ktxn/internal/transport"
)

// progress returns how far the group has come in topics. What it has never read is missing, and so
// is everything if there is no such group.
//
// Finished follows from the lag that the group's coordinator tells, and from where the partitions
// end. These are asked for separately. With endsFirst, Finished is too small if records come in
// between, and otherwise too large.
func (l *Log) progress(ctx context.Context, topics []string, endsFirst bool) (map[Partition]Progress, error) {
	var ends map[Partition]int64
	var err error
	if endsFirst {
		if ends, err = l.ends(ctx, topics); err != nil {
			return nil, err
		}
	}
	came, err := l.starts(ctx)
	if err == nil && !endsFirst {
		ends, err = l.ends(ctx, topics)
	}
	if err != nil {
		return nil, err
	}
	progress := make(map[Partition]Progress)
	for p, at := range came {
		now := Progress{at.StartOffset, -1}
		if end, ok := ends[p]; ok && at.StartOffset >= 0 && at.Lag >= 0 { // Kafka 4.1 tells no lag
			now.Finished = max(now.Start, end-at.Lag)
		}
		progress[p] = now
	}
	return progress, nil
}

// starts returns what the coordinator tells of the group's partitions.
func (l *Log) starts(ctx context.Context) (map[Partition]kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition, error) {
	res := l.tc.Lookup().Do(ctx, transport.Call{
		Target: transport.GroupCoordinator(l.group),
		New: func() kmsg.Request {
			req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
			g := kmsg.NewDescribeShareGroupOffsetsRequestGroup()
			g.GroupID = l.group // without topics: all
			req.Groups = append(req.Groups, g)
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			for _, g := range r.(*kmsg.DescribeShareGroupOffsetsResponse).Groups {
				return g.ErrorCode, text(g.ErrorMessage)
			}
			return kerr.UnknownServerError.Code, ""
		},
	})
	switch {
	case errors.Is(res.Err, kerr.GroupIDNotFound):
		return nil, nil //nolint:nilnil // an empty map
	case errors.Is(res.Err, kerr.GroupAuthorizationFailed):
		return nil, fmt.Errorf("%w: DESCRIBE on group %q is needed: %w", ErrConfig, l.group, res.Err)
	case res.Err != nil:
		return nil, fmt.Errorf("asking how far group %q has come: %w", l.group, res.Err)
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

// ends returns where the partitions of topics end. Those whose leader does not answer are missing.
func (l *Log) ends(ctx context.Context, topics []string) (map[Partition]int64, error) {
	ends := make(map[Partition]int64)
	for _, name := range topics {
		t, err := l.tc.Topic(ctx, name)
		if err != nil {
			return nil, err
		}
		byLeader := make(map[int32][]int32)
		for i, p := range t.Partitions {
			byLeader[p.Leader] = append(byLeader[p.Leader], int32(i))
		}
		for leader, partitions := range byLeader {
			res := l.tc.Lookup().Do(ctx, transport.ListOffsets(leader, name, latest, partitions...))
			if res.Err != nil {
				continue
			}
			for _, rt := range res.Resp.(*kmsg.ListOffsetsResponse).Topics {
				for _, rp := range rt.Partitions {
					ends[Partition{t.ID, rp.Partition}] = rp.Offset
				}
			}
		}
	}
	return ends, nil
}

// learnProgress notes how far the group has come in the topics that CheckProgress was called with.
func (l *Log) learnProgress(ctx context.Context) error {
	l.mu.Lock()
	topics, generation := slices.Collect(maps.Keys(l.topics)), l.view.Generation(l.group)
	l.mu.Unlock()
	progress, err := l.progress(ctx, topics, true)
	if err == nil {
		err = l.ReadToEnd(ctx) // for the claims on what the group has passed
	}
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.view.Generation(l.group) != generation {
		return nil // the answer may be older than a reset, and would have the new generation skip records
	}
	var passed, unclaimed int64
	for p, now := range progress {
		all, missing := l.view.Unclaimed(l.group, p, now.Start)
		passed, unclaimed = passed+all, unclaimed+missing
		l.view.Came(l.group, p, now)
	}
	// Markers of transactions and deleted records need no claim, but they are rarely that many.
	if passed >= 1000 && unclaimed > passed*3/4 && !l.warnedUnclaimed {
		l.warnedUnclaimed = true
		l.tc.Logger().Log(kgo.LogLevelWarn, "the share group has finished many records without a claim; if a member reads without ClaimLog, or with another topic, records are processed twice",
			"group", l.group, "topic", l.topic, "offsets", passed, "without_claim", unclaimed)
	}
	return nil
}

// startPatience is how long the brokers may tell no start offset for a partition that had one.
// They answer so while its share coordinator moves, and also for a group that was made again.
const startPatience = 20 * time.Second

// CheckProgress returns an ErrConfig if the group has gone back, in one of the topics, to records
// that are done: all of them would be skipped. Calls must not overlap.
func (l *Log) CheckProgress(ctx context.Context, topics []string) error {
	wait := transport.NewWaitLog(l.tc.Logger(), "the share group's start offsets")
	for {
		err := l.compareProgress(ctx, topics)
		if !errors.Is(err, errNoStart) {
			l.noStartSince = time.Time{}
			return err
		}
		if l.noStartSince.IsZero() {
			l.noStartSince = time.Now()
		}
		if time.Since(l.noStartSince) > startPatience {
			return fmt.Errorf("%w: %w", errReset, err)
		}
		wait.Failed(err, "group", l.group)
		if ended := pause(ctx, 200*time.Millisecond); ended != nil {
			return fmt.Errorf("%w: %w", ended, err)
		}
	}
}

var errNoStart = errors.New("the brokers tell no start offset")

// compareProgress looks at the log first and at the group afterwards. The other way round, other
// members could go on in between, and the group would seem to be behind the log.
func (l *Log) compareProgress(ctx context.Context, topics []string) error {
	if err := l.ReadToEnd(ctx); err != nil { // it may have a new generation
		return err
	}
	l.mu.Lock()
	reached := l.view.reached(l.group)
	l.mu.Unlock()
	progress, err := l.progress(ctx, topics, false)
	if err != nil {
		return err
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
			case !inGroup:
				return fmt.Errorf("%w: the group does not know partition %d of topic %q, which is done up to offset %d", errReset, i, name, had.lastDone)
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
