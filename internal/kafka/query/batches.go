package query

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// ReaderAsOfNow is [NewReader] for an ID that does not come from this client's cache. If the cache has another, it may be
// the one that is behind, so it is refreshed first. A zero ID stands for the topic that has the name now.
func ReaderAsOfNow(ctx context.Context, tc *transport.Client, name string, id [16]byte) (Reader, error) {
	ctx, cancel := withStepTimeout(ctx)
	defer cancel()
	began := time.Now()
	err := RetryWithFreshMetadata(ctx, tc, name, func() (retry bool, _ error) {
		t, err := ExistingTopic(ctx, tc, name)
		if err != nil {
			return kerr.IsRetriable(err), err
		}
		id = cmp.Or(id, t.ID)
		if mayBeBehind := t.ID != id && !t.At.After(began); mayBeBehind {
			return true, errors.New("its metadata is outdated")
		}
		return false, nil
	})
	if err != nil {
		return Reader{}, lookupError(name, err)
	}
	return NewReader(tc, name, id), nil
}

// CommittedBatchAt fetches the batch at an offset with read_committed, and does not decode it. The response has no
// batch if the offset is behind an open transaction.
func (r Reader) CommittedBatchAt(ctx context.Context, partition int32, offset int64) (*kmsg.FetchResponseTopicPartition, error) {
	return r.fetchBatches(ctx, partition, offset, func(ctx context.Context, leader int32, at transport.Position) (*kmsg.FetchResponseTopicPartition, error) {
		return r.tc.FetchCommitted(ctx, leader, at, true)
	})
}

// BatchesFrom fetches a chunk that includes open and aborted transactions, and does not decode it.
func (r Reader) BatchesFrom(ctx context.Context, partition int32, offset int64) (*kmsg.FetchResponseTopicPartition, error) {
	return r.fetchBatches(ctx, partition, offset, r.tc.FetchUncommitted)
}

// fetcher sends one Fetch to a leader.
type fetcher func(ctx context.Context, leader int32, from transport.Position) (*kmsg.FetchResponseTopicPartition, error)

// fetchBatches repeats a fetch while the leader moves, and while a new leader's high watermark is below the offset.
func (r Reader) fetchBatches(ctx context.Context, partition int32, offset int64, fetch fetcher) (rp *kmsg.FetchResponseTopicPartition, err error) {
	err = r.atLeader(ctx, partition, func(ctx context.Context, leader int32) (retry bool, err error) {
		rp, err = r.fetchByID(ctx, leader, partition, offset, fetch)
		if err == nil && rp.HighWatermark < offset {
			err = errWithheld
		}
		return errors.Is(err, transport.ErrLeaderMoved) || errors.Is(err, errWithheld), err
	})
	return rp, err
}

// fetchByID names the topic by its ID if the leader allows that.
func (r Reader) fetchByID(ctx context.Context, leader, partition int32, offset int64, fetch fetcher) (*kmsg.FetchResponseTopicPartition, error) {
	from := transport.Position{Topic: r.Name, TopicID: r.ID, Partition: partition, Offset: offset}
	rp, err := fetch(ctx, leader, from)
	if errors.Is(err, kerr.UnsupportedVersion) { // Kafka 2.8 and 3.0 have topic IDs, but not in Fetch
		from.TopicID = [16]byte{}
		return fetch(ctx, leader, from)
	}
	return rp, err
}
