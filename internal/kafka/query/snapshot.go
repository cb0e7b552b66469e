package query

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Snapshot reads the records that were committed in a topic when it was taken. It sends its own
// Fetch requests, because a consumer cannot tell that it has reached the end if the last records are
// aborted.
type Snapshot struct {
	Reader

	Partitions []Bounds
}

// Bounds are the offsets of a partition.
type Bounds struct {
	Start, End    int64 // End is the last stable offset
	HighWatermark int64
}

// IsHeld reports whether an open transaction hides records from the snapshot.
func (p Bounds) IsHeld() bool { return p.End < p.HighWatermark }

// ExistingTopic returns a topic through the client's cache. It fails with UNKNOWN_TOPIC_OR_PARTITION if
// the topic does not exist.
func ExistingTopic(ctx context.Context, tc *transport.Client, name string) (*transport.Topic, error) {
	ctx, cancel := withStepTimeout(ctx)
	defer cancel()
	t, err := tc.Topic(ctx, name)
	if err != nil {
		return nil, err
	}
	return t, t.Err
}

// ErrTopicMissing is returned by TakeSnapshot and ListEnds for a topic that does not exist.
var ErrTopicMissing = errors.New("does not exist")

func lookupError(name string, err error) error {
	if errors.Is(err, kerr.UnknownTopicOrPartition) {
		return fmt.Errorf("topic %q %w", name, ErrTopicMissing)
	}
	return fmt.Errorf("looking up topic %q: %w", name, transport.DeniedTopic(err, kmsg.ACLOperationRead, name))
}

// TakeSnapshot returns the current bounds of a topic's partitions.
func TakeSnapshot(ctx context.Context, tc *transport.Client, name string) (*Snapshot, error) {
	t, err := ExistingTopic(ctx, tc, name)
	if err != nil {
		return nil, lookupError(name, err)
	}
	s := &Snapshot{Reader: Reader{tc, name, t.ID}, Partitions: make([]Bounds, len(t.Partitions))}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(16)
	for i := range s.Partitions {
		group.Go(func() (err error) {
			p := &s.Partitions[i]
			p.Start, err = s.listOffset(ctx, int32(i), request.Earliest, request.ReadUncommitted)
			if err != nil {
				return err
			}
			// The high watermark is listed before the last stable offset, so that a transaction that ends
			// between the two requests does not count as open.
			p.HighWatermark, err = s.listOffset(ctx, int32(i), request.Latest, request.ReadUncommitted)
			if err != nil {
				return err
			}
			p.End, err = s.listOffset(ctx, int32(i), request.Latest, request.ReadCommitted)
			p.HighWatermark = max(p.HighWatermark, p.End)
			return err
		})
	}
	return s, group.Wait()
}

// Read calls use with each chunk of a partition from an offset on, and with the offset after that
// chunk. A chunk has no records if it consists of markers and aborted ones.
func (s *Snapshot) Read(ctx context.Context, partition int32, from int64, use func(records []*kgo.Record, next int64) error) error {
	for end := s.Partitions[partition].End; from < end; {
		records, next, err := s.Fetch(ctx, partition, from)
		if errors.Is(err, kerr.OffsetOutOfRange) {
			return fmt.Errorf("offset %d was deleted meanwhile, so run the command again: %w", from, err)
		}
		if err != nil {
			return err
		}
		from = min(next, end)
		records = slices.DeleteFunc(records, func(r *kgo.Record) bool { return r.Offset >= end })
		if err := use(records, from); err != nil {
			return err
		}
	}
	return nil
}

// Fetch returns one chunk of a partition and the offset after it. offset must be below the partition's End.
func (s *Snapshot) Fetch(ctx context.Context, partition int32, offset int64) (records []*kgo.Record, next int64, err error) {
	err = s.atLeader(ctx, partition, func(ctx context.Context, leader int32) (bool, error) {
		c, err := s.fetchFrom(ctx, leader, partition, offset, false)
		records, next = c.records, c.next
		if err == nil && next <= offset { // a new leader may be behind
			return true, fmt.Errorf("the leader returns nothing at offset %d", offset)
		}
		return errors.Is(err, transport.ErrLeaderMoved), err
	})
	return records, next, err
}
