package query

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// stepTimeout bounds each request of a reader, including its retries.
const stepTimeout = time.Minute

func withStepTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, stepTimeout, fmt.Errorf("no progress for %v", stepTimeout))
}

// ErrRecreated means that a [Reader]'s topic has another ID now.
var ErrRecreated = errors.New("the topic was deleted and recreated")

// Reader sends requests to the leaders of a topic, for as long as the topic keeps its ID.
type Reader struct {
	tc   *transport.Client
	Name string
	ID   [16]byte
}

// NewReader returns a reader of the topic that has a name and an ID.
func NewReader(tc *transport.Client, name string, id [16]byte) Reader { return Reader{tc, name, id} }

// HighWatermark returns the high watermark of one partition. Unlike [ListEnds], it does not depend on the
// other partitions.
func (r Reader) HighWatermark(ctx context.Context, partition int32) (int64, error) {
	return r.listOffset(ctx, partition, request.Latest, request.ReadUncommitted)
}

// FirstOffset returns the log start offset of a partition.
func (r Reader) FirstOffset(ctx context.Context, partition int32) (int64, error) {
	return r.listOffset(ctx, partition, request.Earliest, request.ReadUncommitted)
}

func (r Reader) listOffset(ctx context.Context, partition int32, timestamp int64, isolation int8) (offset int64, err error) {
	err = r.atLeader(ctx, partition, func(ctx context.Context, leader int32) (bool, error) {
		var res transport.Result
		offset, res = Offset(ctx, r.tc, leader, r.Name, partition, timestamp, isolation)
		return res.Class == transport.ClassRefresh, res.Err
	})
	return offset, err
}

// chunk is the result of a fetch.
type chunk struct {
	records    []*kgo.Record
	next       int64 // the offset to fetch next; it is the requested offset if the fetch returned nothing
	lastStable int64 // the partition's last stable offset
}

// fetchFrom returns committed records, and with keepsMarkers also the transactions' markers.
func (r Reader) fetchFrom(ctx context.Context, leader, partition int32, offset int64, keepsMarkers bool) (chunk, error) {
	raw, err := r.fetchByID(ctx, leader, partition, offset, r.committed(false))
	if err != nil {
		return chunk{}, err
	}
	fetched, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
		Offset: offset, IsolationLevel: kgo.ReadCommitted(), KeepControlRecords: keepsMarkers, Topic: r.Name, Partition: partition,
	}, raw, kgo.DefaultDecompressor(), nil)
	return chunk{fetched.Records, next, raw.LastStableOffset}, fetched.Err
}

// atLeader calls send with a partition's leader, and again for as long as it asks for a retry. Unlike a claim
// log, which waits out an outage, a reader fails after the step timeout.
func (r Reader) atLeader(ctx context.Context, partition int32, send func(ctx context.Context, leader int32) (retry bool, err error)) error {
	ctx, cancel := withStepTimeout(ctx)
	defer cancel()
	err := RetryWithFreshMetadata(ctx, r.tc, r.Name, func() (bool, error) {
		t, err := ExistingTopic(ctx, r.tc, r.Name)
		switch {
		case err != nil:
			return kerr.IsRetriable(err), err
		case t.ID != r.ID:
			r.tc.RefreshTopics(r.Name) // the cache may be the one that is behind
			return false, ErrRecreated
		case int(partition) >= len(t.Partitions) || t.Partitions[partition].Leader < 0:
			return true, kerr.LeaderNotAvailable
		}
		return send(ctx, t.Partitions[partition].Leader)
	})
	if err != nil {
		return fmt.Errorf("reading partition %d of topic %q: %w", partition, r.Name, transport.DeniedTopic(err, kmsg.ACLOperationRead, r.Name))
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
