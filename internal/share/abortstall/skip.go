package abortstall

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
)

// Move takes a partition's start offset over offsets that have no committed record.
type Move struct {
	Partition int32 `json:"partition"`
	From      int64 `json:"from"`
	To        int64 `json:"to"`
}

// Plan returns a move for each of a topic's partitions whose start offset rests on an aborted record. It leads to the
// next committed record, or to the last stable offset. No partitions mean all. The group must have no members.
func Plan(ctx context.Context, tc *transport.Client, group, topic string, partitions []int32) ([]Move, error) {
	settings := groupconfig.NewReader(tc, group)
	if DeliversAborted(ctx, settings) {
		return nil, fmt.Errorf("share group %q has share.isolation.level=read_uncommitted, so aborted records do not stall it", group)
	}
	log, err := query.TakeSnapshot(ctx, tc, topic)
	if err != nil {
		return nil, err
	}
	stored, err := storedStarts(ctx, tc, group, topic)
	if err != nil {
		return nil, err
	}
	if len(partitions) == 0 {
		for i := range log.Partitions {
			partitions = append(partitions, int32(i))
		}
	}
	startsAtEarliest := settings.OffsetReset(ctx) == groupconfig.Earliest
	var moves []Move
	for _, index := range partitions {
		if index < 0 || int(index) >= len(log.Partitions) {
			return nil, fmt.Errorf("topic %q has no partition %d", topic, index)
		}
		start, isStored := stored[index]
		if !isStored && !startsAtEarliest { // the next member computes a new start offset
			continue
		}
		move, err := planMove(ctx, tc, group, log, index, max(start, log.Partitions[index].Start))
		if err != nil {
			return nil, fmt.Errorf("partition %d of topic %q: %w", index, topic, err)
		}
		if move.To > move.From {
			moves = append(moves, move)
		}
	}
	return moves, nil
}

// storedStarts returns the start offsets that a group has stored for a topic, by partition.
func storedStarts(ctx context.Context, tc *transport.Client, group, topic string) (map[int32]int64, error) {
	res := tc.Lookup().Do(ctx, query.ShareGroupOffsetsCall(group))
	if res.Err != nil {
		return nil, fmt.Errorf("describing the offsets of share group %q: %w", group, res.Err)
	}
	starts := make(map[int32]int64)
	for _, rt := range res.Resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics {
		if rt.Topic != topic {
			continue
		}
		for _, rp := range rt.Partitions {
			if err := kerr.ErrorForCode(rp.ErrorCode); err != nil {
				return nil, fmt.Errorf("describing the offset of partition %d of topic %q: %w", rp.Partition, topic, err)
			}
			if rp.StartOffset >= 0 {
				starts[rp.Partition] = rp.StartOffset
			}
		}
	}
	return starts, nil
}

var errFound = errors.New("found a committed record")

// planMove returns an empty move unless the start offset, which is at least lowest, rests on an aborted record.
func planMove(ctx context.Context, tc *transport.Client, group string, log *query.Snapshot, index int32, lowest int64) (Move, error) {
	end := log.Partitions[index].End
	if lowest >= end {
		return Move{}, nil
	}
	t, err := query.ExistingTopic(ctx, tc, log.Name)
	if err != nil {
		return Move{}, err
	}
	part := Partition{log.Name, log.ID, index}
	leader := t.Partitions[index].Leader
	start, err := loadStart(ctx, tc, group, leader, part, lowest)
	if err != nil || start >= end {
		return Move{}, err
	}
	_, isAborted, err := AbortedBatchAt(ctx, tc, leader, part, start)
	if !isAborted {
		return Move{}, err
	}
	move := Move{Partition: index, From: start, To: end}
	err = log.Read(ctx, index, start, func(committed []*kgo.Record, _ int64) error {
		if len(committed) == 0 {
			return nil
		}
		move.To = committed[0].Offset
		return errFound
	})
	if err != nil && !errors.Is(err, errFound) {
		return Move{}, err
	}
	return move, nil
}

// loadStart returns the start offset of a partition that nobody fetches from. The leader forgets the partition again when
// the probe closes. Otherwise it would not learn of the move.
func loadStart(ctx context.Context, tc *transport.Client, group string, leader int32, part Partition, lowest int64) (int64, error) {
	probe, err := Open(ctx, tc, group, leader, part)
	if err != nil {
		return 0, err
	}
	defer probe.Close()
	starts, err := probe.Starts(ctx, map[Partition]int64{part: lowest})
	if err != nil {
		return 0, err
	}
	start, ok := starts[part]
	if !ok {
		return 0, fmt.Errorf("its leader, broker %d, has no state of share group %q", leader, group)
	}
	return max(start, lowest), nil
}

// Skip carries out the moves. Kafka rejects them if the group has members. After an error, some may have taken effect.
func Skip(ctx context.Context, tc *transport.Client, group, topic string, moves []Move) error {
	res := tc.Lookup().Do(ctx, transport.Call{
		Target: transport.GroupCoordinator(group),
		New: func() kmsg.Request {
			rt := kmsg.AlterShareGroupOffsetsRequestTopic{Topic: topic}
			for _, m := range moves {
				rt.Partitions = append(rt.Partitions, kmsg.AlterShareGroupOffsetsRequestTopicPartition{Partition: m.Partition, StartOffset: m.To})
			}
			req := kmsg.NewPtrAlterShareGroupOffsetsRequest()
			req.GroupID = group
			req.Topics = append(req.Topics, rt)
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			resp := r.(*kmsg.AlterShareGroupOffsetsResponse)
			for _, rt := range resp.Topics {
				for _, rp := range rt.Partitions {
					if rp.ErrorCode != 0 {
						return rp.ErrorCode, transport.Text(rp.ErrorMessage)
					}
				}
			}
			return resp.ErrorCode, transport.Text(resp.ErrorMessage)
		},
	})
	if res.Err != nil {
		return fmt.Errorf("moving the start offsets of share group %q: %w", group, res.Err)
	}
	return nil
}
