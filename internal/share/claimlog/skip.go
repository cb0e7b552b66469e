package claimlog

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// MarkSkipped raises a group's verified offsets to its start offsets, in the given partitions of an
// input or in all of them. No member then looks for the records that the group has passed.
func MarkSkipped(ctx context.Context, tc *transport.Client, topic, group, input string, partitions []int32) error {
	return raiseToStart(ctx, New(tc, topic, group), verifiedOffsets, input, partitions)
}

// MarkDropped is MarkSkipped for the redelivered offsets. The records that the group has passed are then no longer
// doubtful, and count as dropped.
func MarkDropped(ctx context.Context, tc *transport.Client, topic, group, input string, partitions []int32) error {
	return raiseToStart(ctx, New(tc, topic, group), redeliveredOffsets, input, partitions)
}

// raiseToStart opens l, raises one kind of the group's offsets to its start offsets, and closes l.
// It also stores what a move has made Kafka forget.
func raiseToStart(ctx context.Context, l *Log, kind offsetKind, input string, partitions []int32) error {
	defer func() { _ = l.Close(ctx, false) }()
	generation, err := l.openInitialized(ctx)
	if err != nil {
		return err
	}
	names, err := l.partitionsOf(ctx, []string{input})
	if err != nil {
		return err
	}
	if len(names) == 0 {
		return fmt.Errorf("topic %q does not exist, or may not be described", input)
	}
	ps, err := l.positions(ctx, []string{input}, nil)
	if err != nil {
		return err
	}
	raised := make(map[Partition]int64)
	missing := slices.Clone(partitions) // those whose start offset is needed, and unknown
	for p := range names {
		switch {
		case len(partitions) > 0 && !slices.Contains(partitions, p.Index):
		case ps.passed(p) >= 0:
			raised[p] = ps.passed(p)
			missing = slices.DeleteFunc(missing, func(i int32) bool { return i == p.Index })
		case ps.starts[p].err != nil:
			missing = append(missing, p.Index)
		}
	}
	if len(raised) == 0 && len(missing) == 0 { // the group has not read the topic at all
		missing = []int32{0}
	}
	if len(missing) > 0 {
		return fmt.Errorf("%w for partition %d of topic %q; reset the group's offsets first, or retry when the partition has a leader", errNoStart, slices.Min(missing), input)
	}
	record := kind.record(l.group, generation, raised)
	if forgotten := l.forgottenIn(ps, raised); len(forgotten) > 0 {
		maps.Copy(record.Checkpoint, forgottenOffsets.record(l.group, generation, forgotten).Checkpoint)
	}
	return l.write(ctx, record.Encode())
}

// forgottenIn returns the log's [Progress.Finished] for those of the moved partitions in which the brokers report less.
func (l *Log) forgottenIn(ps *Positions, moved map[Partition]int64) map[Partition]int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	forgotten := make(map[Partition]int64)
	for p := range moved {
		now, _ := ps.progress(p)
		had := l.view.done[l.group].Partitions[p]
		if now.Finished < had.Finished {
			forgotten[p] = had.Finished
		}
	}
	return forgotten
}
