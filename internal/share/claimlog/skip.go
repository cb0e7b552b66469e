package claimlog

import (
	"context"
	"fmt"
	"slices"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// MarkSkipped raises a group's verified offsets to its start offsets, in the given partitions of an
// input or in all of them.
func MarkSkipped(ctx context.Context, tc *transport.Client, topic, group, input string, partitions []int32) error {
	l := New(tc, topic, group)
	defer func() { _ = l.Close(ctx, false) }()
	generation, err := l.openInitialized(ctx)
	if err != nil {
		return err
	}
	positions, err := l.positions(ctx, []string{input}, new(Survey), nil)
	if err != nil {
		return err
	}
	starts := make(map[Partition]int64)
	missing := slices.Clone(partitions) // those for which no start offset is known
	for p, at := range positions {
		switch {
		case len(partitions) > 0 && !slices.Contains(partitions, p.Index):
		case at.Start >= 0:
			starts[p] = at.Start
			missing = slices.DeleteFunc(missing, func(i int32) bool { return i == p.Index })
		default:
			missing = append(missing, p.Index)
		}
	}
	switch {
	case len(positions) == 0:
		return fmt.Errorf("topic %q does not exist, or may not be described", input)
	case len(missing) > 0:
		return fmt.Errorf("%w for partition %d of topic %q; reset the group's offsets first, or retry when the partition has a leader", errNoStart, slices.Min(missing), input)
	}
	return l.storeVerified(ctx, generation, starts)
}
