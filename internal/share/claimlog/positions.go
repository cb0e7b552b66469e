package claimlog

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
)

// Positions is where the brokers have reported a group to be in some topics.
type Positions struct {
	topics     []string
	generation int64                  // the group's generation before the brokers were queried
	starts     map[Partition]startLag // the partitions that the group lists
	ends       map[Partition]int64    // the end offsets of the partitions whose leader has responded
}

// startLag is what the coordinator reports for a partition. An unknown number is -1, as is the lag on Kafka 4.1.
type startLag struct {
	start, lag int64
	err        error // as for a partition without a leader
}

// progress returns the group's progress in a partition, and whether the group lists the partition.
func (ps *Positions) progress(p Partition) (_ Progress, isListed bool) {
	at, isListed := ps.starts[p]
	if !isListed {
		return Progress{Start: -1, Finished: -1}, false
	}
	now := Progress{Start: at.start, Finished: -1}
	end, hasEnd := ps.ends[p]
	hasLag := at.start >= 0 && at.lag >= 0
	if hasEnd && hasLag {
		now.Finished = max(at.start, end-at.lag)
	}
	return now, true
}

// positions queries the group's positions in topics. If only is not empty, the coordinator reports just those partitions.
//
// [Progress].Finished is computed from the partition's end offset and the group's lag, which take separate requests.
// The end offsets are read first, so records that arrive in between make it too small, and never count as finished.
func (l *Log) positions(ctx context.Context, topics []string, only map[string][]int32) (_ *Positions, err error) {
	l.mu.Lock()
	ps := &Positions{topics: topics, generation: l.view.Generation(l.group)}
	l.mu.Unlock()
	ps.ends, err = l.listOffsets(ctx, topics, request.Latest)
	if err == nil {
		ps.starts, err = l.starts(ctx, only)
	}
	return ps, err
}

// atMost returns ps with newer end offsets, so that [Progress].Finished is too large if it is wrong.
func (l *Log) atMost(ctx context.Context, ps Positions) (_ *Positions, err error) {
	ps.ends, err = l.listOffsets(ctx, ps.topics, request.Latest)
	return &ps, err
}

// starts queries the coordinator for the start offset and lag of the given partitions, or of all that the group lists.
func (l *Log) starts(ctx context.Context, only map[string][]int32) (map[Partition]startLag, error) {
	topics, err := query.ShareGroupOffsets(ctx, l.tc, l.group, only)
	starts := make(map[Partition]startLag)
	for _, t := range topics {
		for _, p := range t.Partitions {
			at := startLag{start: p.StartOffset, lag: p.Lag, err: kerr.ErrorForCode(p.ErrorCode)}
			if at.err != nil {
				at.start = -1
			}
			starts[Partition{t.TopicID, p.Partition}] = at
		}
	}
	return starts, ofGroup(err)
}

// listOffsets returns the start or end offsets of the topics' partitions, omitting those that have
// no leader or whose leader does not respond.
func (l *Log) listOffsets(ctx context.Context, topics []string, which int64) (map[Partition]int64, error) {
	offsets := make(map[Partition]int64)
	for _, name := range topics {
		t, err := l.tc.Topic(ctx, name)
		if err != nil {
			return nil, err
		}
		byLeader := make(map[int32][]int32)
		for i, p := range t.Partitions {
			if p.Leader >= 0 {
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

// partitionsOf returns the topic's name for each partition of the topics. A topic that cannot be described has none.
func (l *Log) partitionsOf(ctx context.Context, topics []string) (map[Partition]string, error) {
	names := make(map[Partition]string)
	for _, name := range topics {
		t, err := l.tc.Topic(ctx, name)
		if err != nil {
			return nil, err
		}
		for i := range t.Partitions {
			names[Partition{t.ID, int32(i)}] = name
		}
	}
	return names, nil
}
