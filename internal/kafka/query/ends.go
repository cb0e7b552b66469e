package query

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Ends reads a topic up to its high watermarks. A [Snapshot] ends at the last stable offsets instead, and so misses
// the committed records that lie behind another producer's open transaction.
type Ends struct {
	Reader

	HighWatermarks []int64 // by partition
}

// ListEnds returns the current ends of all partitions that a topic has now, with one request per leader. If a leader
// has moved, it fails, and the next call knows the new one.
func ListEnds(ctx context.Context, tc *transport.Client, name string) (*Ends, error) {
	t, err := currentTopic(ctx, tc, name)
	if err != nil {
		return nil, lookupError(name, err)
	}
	byLeader := make(map[int32][]int32)
	for i, p := range t.Partitions {
		if p.Leader < 0 {
			tc.RefreshTopics(name)
			return nil, fmt.Errorf("partition %d of topic %q: %w", i, name, kerr.LeaderNotAvailable)
		}
		byLeader[p.Leader] = append(byLeader[p.Leader], int32(i))
	}
	e := &Ends{Reader{tc, name, t.ID}, make([]int64, len(t.Partitions))}
	var leaders errgroup.Group
	for leader, partitions := range byLeader {
		leaders.Go(func() error {
			res := tc.Lookup().Do(ctx, ListOffsetsCall(leader, name, request.Latest, request.ReadUncommitted, partitions...))
			if res.Err != nil {
				tc.RefreshTopics(name)
				return fmt.Errorf("listing the offsets of topic %q on broker %d: %w", name, leader, transport.DeniedTopic(res.Err, kmsg.ACLOperationRead, name))
			}
			offsets := OffsetsOf(res.Resp)
			for _, p := range partitions {
				e.HighWatermarks[p] = offsets[p]
			}
			return nil
		})
	}
	return e, leaders.Wait()
}

// currentTopic is like [ExistingTopic], but makes sure that the cache has the topic's current ID and partitions. It
// fails if a partition has no leader, and never creates the topic.
func currentTopic(ctx context.Context, tc *transport.Client, name string) (*transport.Topic, error) {
	found, err := LookUpTopics(ctx, tc, []string{name})
	now := found[name]
	if err != nil || now.Err != nil {
		return nil, errors.Join(err, now.Err)
	}
	if now.HasOfflinePartition {
		return nil, kerr.LeaderNotAvailable
	}
	isCurrent := func(t *transport.Topic) bool {
		return t != nil && t.Err == nil && t.ID == now.ID && len(t.Partitions) >= now.Partitions
	}
	if !isCurrent(tc.CachedTopic(name)) {
		select {
		case <-tc.RefreshTopics(name):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	if t := tc.CachedTopic(name); isCurrent(t) {
		return t, nil
	}
	return nil, errors.New("the brokers do not agree on its partitions yet")
}

// LogStart is the offset that tells [Reader.Read] to begin at a partition's first record.
const LogStart = -1

// Read calls use with each chunk of a partition from an offset on, and with the offset after that chunk. A chunk has
// committed records and markers. Read stops once it has reached the offset to, or at an open transaction. If from is
// outside the log, it fails with OFFSET_OUT_OF_RANGE.
func (r Reader) Read(ctx context.Context, partition int32, from, to int64, use func(records []*kgo.Record, next int64)) (err error) {
	if from == LogStart {
		from, err = r.FirstOffset(ctx, partition)
		if err != nil {
			return err
		}
		use(nil, from)
	}
	for from < to {
		c, err := r.nextChunk(ctx, partition, from)
		if err != nil || c.next <= from {
			return err
		}
		use(c.records, c.next)
		from = c.next
	}
	return nil
}

// nextChunk fetches the committed records and markers at an offset. If compaction has left nothing between
// that offset and the last stable offset, the chunk is empty and ends at the last stable offset.
func (r Reader) nextChunk(ctx context.Context, partition int32, from int64) (chunk, error) {
	var c chunk
	err := r.atLeader(ctx, partition, func(ctx context.Context, leader int32) (retry bool, err error) {
		c, err = r.fetchFrom(ctx, leader, partition, from, true)
		isEmpty := err == nil && c.next <= from
		if isEmpty && from < c.lastStable {
			c.next = c.lastStable
			err = r.confirmGap(ctx, leader, partition, from, c.lastStable)
		}
		return errors.Is(err, transport.ErrLeaderMoved) || errors.Is(err, errWithheld), err
	})
	return c, err
}

var errWithheld = errors.New("the leader does not return its committed records yet")

// confirmGap returns nil if compaction has left nothing between two offsets. One empty response is no proof, because a
// broker also sends that if it cannot locate the last stable offset in its files.
func (r Reader) confirmGap(ctx context.Context, leader, partition int32, from, to int64) error {
	found, _, err := r.tc.Fetch(ctx, leader, transport.Position{Topic: r.Name, Partition: partition, Offset: from}, 0)
	if len(found.Records) > 0 && found.Records[0].Offset < to {
		return errWithheld
	}
	return err
}

// WriterAt returns the producer of the record at an offset, whether or not its transaction has ended. The
// transactional ID is empty if the brokers do not list it for this user.
func (r Reader) WriterAt(ctx context.Context, partition int32, offset int64) (producerID int64, transactionalID string, _ error) {
	err := r.atLeader(ctx, partition, func(ctx context.Context, leader int32) (bool, error) {
		batch, err := r.tc.BatchAt(ctx, leader, transport.Position{Topic: r.Name, Partition: partition, Offset: offset})
		producerID = batch.ProducerID
		return errors.Is(err, transport.ErrLeaderMoved), err
	})
	if err != nil {
		return -1, "", err
	}
	responses, _ := r.tc.EveryBroker(ctx, transport.Call{New: func() kmsg.Request { return request.ListTransactions(producerID) }})
	for _, resp := range responses {
		for _, txn := range resp.(*kmsg.ListTransactionsResponse).TransactionStates {
			transactionalID = txn.TransactionalID
		}
	}
	return producerID, transactionalID, nil
}
