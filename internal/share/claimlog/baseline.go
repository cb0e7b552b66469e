package claimlog

import (
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
)

// storeBaselines gives a baseline to each of the named partitions that has none, if it is known where the group is.
// The baseline is the offset below which no member searches for dropped records:
//
//   - If the group already has a position in the partition, it is that position.
//   - If the partition is empty, or new to a group with share.auto.offset.reset=earliest, it is the
//     beginning of the partition.
//   - If the whole group is new and starts at latest, it is the end of the partition; see pinStart.
//   - Otherwise, it is the first start offset that the brokers report. A record that is dropped before
//     the next survey, within 10 seconds, can then go unnoticed.
//
// A partition that the group lists without a start offset may be new, or its state may be unreadable
// for a moment. Taking it for new would make every record that was ever accepted a dropped one.
func (l *Log) storeBaselines(ctx context.Context, ps *Positions, names map[Partition]string) error {
	baselines, unread := l.knownBaselines(ps, names)
	isNewGroup := len(ps.starts) == 0 && len(names) > 0
	var start string
	if len(unread) > 0 || isNewGroup {
		var err error
		if start, err = groupconfig.NewReader(l.tc, l.group).ChosenOffsetReset(ctx); err != nil {
			return err
		}
	}
	mustPin := isNewGroup && start == groupconfig.Latest
	switch {
	case start == groupconfig.Earliest && len(unread) > 0:
		starts, err := l.listOffsets(ctx, slices.Compact(slices.Sorted(maps.Values(unread))), request.Earliest)
		if err != nil {
			return err
		}
		for p := range unread {
			baselines[p] = max(starts[p], 0) // 0 if its leader does not tell
		}
	case mustPin:
		for p := range unread {
			if end, hasEnd := ps.ends[p]; hasEnd {
				baselines[p] = end
			}
		}
	}
	if len(baselines) > 0 {
		if err := l.writeAndRead(ctx, VerifiedRecord(l.group, ps.generation, baselines)); err != nil {
			return err
		}
	}
	if mustPin {
		l.pinStart(ctx, names)
	}
	return nil
}

// knownBaselines returns the missing baselines that follow from the group's positions. unread has the partitions
// without a baseline that the group has yet to read, and their topics.
func (l *Log) knownBaselines(ps *Positions, names map[Partition]string) (baselines map[Partition]int64, unread map[Partition]string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.listPartitions(ps.topics, names)
	if !l.view.isWhole() {
		return nil, nil
	}
	baselines = make(map[Partition]int64)
	unread = make(map[Partition]string)
	reached := l.view.reached(l.group)
	for p, name := range names {
		if _, hasBaseline := l.view.Verified(l.group, p); hasBaseline {
			continue
		}
		at, isListed := ps.progress(p)
		had, hasClaims := reached[p]
		end, hasEnd := ps.ends[p]
		wasAdded := l.firstListed[name] != nil && !l.firstListed[name][p]
		isNew := !isListed || wasAdded
		if isNew && had.Start == 0 {
			unread[p] = name
		}
		switch {
		case at.Start >= 0 && hasClaims:
			baselines[p] = max(ps.passed(p), had.Start)
		case at.Start >= 0 && at.Finished > at.Start:
			baselines[p] = min(end, at.Finished+maxUnfinished)
		case at.Start >= 0:
			baselines[p] = at.Start
		case hasEnd && end == 0:
			baselines[p] = 0
		}
	}
	return baselines, unread
}

// maxUnfinished is more offsets than a group locks in a partition at once, whatever its settings.
//
// A predecessor without a claim log may have accepted offsets 50 to 99, and left 0 to 49 unfinished. The brokers report
// only that 50 offsets above the start are finished, and not which. The baseline must lie above all that may be among
// them, or they would be taken for dropped records.
const maxUnfinished = 10_000

// listPartitions adds the topics that are surveyed for the first time to firstListed. One that does not exist yet is
// listed without partitions. mu is held.
func (l *Log) listPartitions(topics []string, names map[Partition]string) {
	for _, topic := range topics {
		t := l.tc.CachedTopic(topic)
		isKnown := t != nil && (t.Err == nil || isMissing(t.Err))
		if l.firstListed[topic] != nil || !isKnown {
			continue
		}
		l.firstListed[topic] = make(map[Partition]bool)
		for p, name := range names {
			if name == topic {
				l.firstListed[topic][p] = true
			}
		}
	}
}

// pinStart stores the baselines of a new group as its start offsets.
//
// Kafka itself stores a start offset only with a partition's first acknowledgement. Until then, it takes the end of the
// partition again whenever all members have disconnected, and so skips what was written during a restart.
//
// Only a group without members can be altered. Members that start together may each store a baseline, of which the
// highest counts, so none of them pins the group above it. After a failure, the finder gets what the group skips.
func (l *Log) pinStart(ctx context.Context, names map[Partition]string) {
	byTopic := make(map[string][]kmsg.AlterShareGroupOffsetsRequestTopicPartition)
	l.mu.Lock()
	for p, name := range names {
		if baseline, ok := l.view.Verified(l.group, p); ok {
			byTopic[name] = append(byTopic[name], kmsg.AlterShareGroupOffsetsRequestTopicPartition{Partition: p.Index, StartOffset: baseline})
		}
	}
	l.mu.Unlock()
	res := l.tc.Lookup().Do(ctx, transport.Call{
		Target: transport.GroupCoordinator(l.group),
		New: func() kmsg.Request {
			req := kmsg.NewPtrAlterShareGroupOffsetsRequest()
			req.GroupID = l.group
			for topic, partitions := range byTopic {
				req.Topics = append(req.Topics, kmsg.AlterShareGroupOffsetsRequestTopic{Topic: topic, Partitions: partitions})
			}
			return req
		},
		Code: func(r kmsg.Response) (int16, string) { return r.(*kmsg.AlterShareGroupOffsetsResponse).ErrorCode, "" },
	})
	if res.Err != nil {
		l.tc.Logger().Log(kgo.LogLevelInfo, "unable to store where the new share group starts; another member has probably joined first", "group", l.group, "err", res.Err)
	}
}
