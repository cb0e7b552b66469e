package query

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// stepTimeout bounds each request of a snapshot, including its retries.
const stepTimeout = time.Minute

func withStepTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, stepTimeout, fmt.Errorf("no progress for %v", stepTimeout))
}

// Snapshot reads the records that were committed in a topic when it was taken. It sends its own
// Fetch requests, because a consumer cannot tell that it has reached the end if the last records are
// aborted.
type Snapshot struct {
	tc         *transport.Client
	Name       string
	ID         [16]byte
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

// ErrTopicMissing is returned by TakeSnapshot for a topic that does not exist.
var ErrTopicMissing = errors.New("does not exist")

// TakeSnapshot returns the current bounds of a topic's partitions.
func TakeSnapshot(ctx context.Context, tc *transport.Client, name string) (*Snapshot, error) {
	t, err := ExistingTopic(ctx, tc, name)
	if errors.Is(err, kerr.UnknownTopicOrPartition) {
		return nil, fmt.Errorf("topic %q %w", name, ErrTopicMissing)
	}
	if err != nil {
		return nil, fmt.Errorf("looking up topic %q: %w", name, transport.DeniedTopic(err, kmsg.ACLOperationRead, name))
	}
	s := &Snapshot{tc: tc, Name: name, ID: t.ID, Partitions: make([]Bounds, len(t.Partitions))}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(16)
	for i := range s.Partitions {
		group.Go(func() (err error) {
			p := &s.Partitions[i]
			if p.Start, err = s.listOffset(ctx, int32(i), request.Earliest, request.ReadUncommitted); err != nil {
				return err
			}
			// In this order, a transaction that ends in between does not count as open.
			if p.HighWatermark, err = s.listOffset(ctx, int32(i), request.Latest, request.ReadUncommitted); err != nil {
				return err
			}
			p.End, err = s.listOffset(ctx, int32(i), request.Latest, request.ReadCommitted)
			p.HighWatermark = max(p.HighWatermark, p.End)
			return err
		})
	}
	return s, group.Wait()
}

func (s *Snapshot) listOffset(ctx context.Context, partition int32, timestamp int64, isolation int8) (offset int64, err error) {
	err = s.atLeader(ctx, partition, func(ctx context.Context, leader int32) (bool, error) {
		var res transport.Result
		offset, res = Offset(ctx, s.tc, leader, s.Name, partition, timestamp, isolation)
		return res.Class == transport.ClassRefresh, res.Err
	})
	return offset, err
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
		if err := use(slices.DeleteFunc(records, func(r *kgo.Record) bool { return r.Offset >= end }), from); err != nil {
			return err
		}
	}
	return nil
}

// Fetch returns one chunk of a partition and the offset after it. offset must be below the partition's End.
func (s *Snapshot) Fetch(ctx context.Context, partition int32, offset int64) (records []*kgo.Record, next int64, err error) {
	err = s.atLeader(ctx, partition, func(ctx context.Context, leader int32) (bool, error) {
		from := transport.Position{Topic: s.Name, TopicID: s.ID, Partition: partition, Offset: offset}
		raw, err := s.tc.FetchCommitted(ctx, leader, from, false)
		if errors.Is(err, kerr.UnsupportedVersion) { // Kafka 2.8 and 3.0 have topic IDs, but not in Fetch
			from.TopicID = [16]byte{}
			raw, err = s.tc.FetchCommitted(ctx, leader, from, false)
		}
		if err != nil {
			return errors.Is(err, transport.ErrLeaderMoved), err
		}
		var fetched kgo.FetchPartition
		fetched, next = kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
			Offset: offset, IsolationLevel: kgo.ReadCommitted(), Topic: s.Name, Partition: partition,
		}, raw, kgo.DefaultDecompressor(), nil)
		if records = fetched.Records; fetched.Err == nil && next <= offset { // a new leader may be behind
			return true, fmt.Errorf("the leader returns nothing at offset %d", offset)
		}
		return false, fetched.Err
	})
	return records, next, err
}

// atLeader calls send with a partition's leader, and again for as long as it asks for a retry. Unlike a claim
// log, which waits out an outage, a snapshot fails after the step timeout.
func (s *Snapshot) atLeader(ctx context.Context, partition int32, send func(ctx context.Context, leader int32) (retry bool, err error)) error {
	ctx, cancel := withStepTimeout(ctx)
	defer cancel()
	err := RetryWithFreshMetadata(ctx, s.tc, s.Name, func() (bool, error) {
		t, err := ExistingTopic(ctx, s.tc, s.Name)
		switch {
		case err != nil:
			return kerr.IsRetriable(err), err
		case t.ID != s.ID:
			return false, errors.New("the topic was deleted and recreated")
		case int(partition) >= len(t.Partitions) || t.Partitions[partition].Leader < 0:
			return true, kerr.LeaderNotAvailable
		}
		return send(ctx, t.Partitions[partition].Leader)
	})
	if err != nil {
		return fmt.Errorf("reading partition %d of topic %q: %w", partition, s.Name, transport.DeniedTopic(err, kmsg.ACLOperationRead, s.Name))
	}
	return nil
}

// RetryWithFreshMetadata repeats attempt for as long as it asks for a retry and ctx allows.
func RetryWithFreshMetadata(ctx context.Context, tc *transport.Client, topic string, attempt func() (retry bool, err error)) error {
	for {
		retry, err := attempt()
		if !retry {
			return err
		}
		tc.RefreshTopics(topic)
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("%w; last attempt: %w", context.Cause(ctx), err)
		}
	}
}
