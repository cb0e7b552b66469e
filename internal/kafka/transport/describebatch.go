package transport

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

// describeBatches coalesces the checks that a committer makes before TV2, by broker. Like any
// round, a request is sent after all calls that share it began.
//
// A batch yields only successes. After an error the caller sends a request of its own, which
// retries, follows a move and names a missing ACL without delaying the others.
type describeBatches struct {
	transactions rounds[int32, map[string]*txnState]
	producers    rounds[int32, map[item][]Producer]
}

type txnState = kmsg.DescribeTransactionsResponseTransactionState

// DescribeBatched returns the state of a transactional ID and the node that reported it, or nil
// after any error. Concurrent calls for one coordinator share a request. The state is newer than
// the call, and must not be modified.
func (c *Client) DescribeBatched(ctx context.Context, id string) (_ *kmsg.DescribeTransactionsResponseTransactionState, node int32) {
	node, err := c.coordinators.txn.find(ctx, id)
	if err != nil {
		return nil, -1
	}
	states, _ := c.describes.transactions.batch(ctx, c, node, item{name: id}, c.describeTransactions)
	return states[id], node
}

// describeTransactions returns, by ID, the states that node reports without an error code.
func (c *Client) describeTransactions(ctx context.Context, node int32, ids []item) (map[string]*txnState, error) {
	states := make(map[string]*txnState, len(ids))
	for chunk := range slices.Chunk(ids, maxLookups) {
		names := make([]string, len(chunk))
		for i, id := range chunk {
			names[i] = id.name
		}
		res := c.lookup.Do(ctx, Call{Target: Node(node), New: func() kmsg.Request { return request.DescribeTransactions(names...) }})
		if res.Class == ClassRefresh { // the node is unreachable: the callers must not wait for it again
			for _, id := range ids {
				c.coordinators.txn.forget(id.name, node)
			}
		}
		if res.Err != nil {
			return states, res.Err
		}
		all := res.Resp.(*kmsg.DescribeTransactionsResponse).TransactionStates
		for i := range all {
			if st := &all[i]; st.ErrorCode == 0 {
				states[st.TransactionalID] = st
			}
		}
	}
	return states, nil
}

// OpenTransactionStartBatched is like OpenTransactionStart, but concurrent calls for all
// partitions of a leader share a request. ok is false after any error.
func (c *Client) OpenTransactionStartBatched(ctx context.Context, leader int32, topic string, partition int32, producerID int64) (start int64, ok bool) {
	key := item{topic, partition}
	all, _ := c.describes.producers.batch(ctx, c, leader, key, c.describeProducers)
	producers, ok := all[key]
	return openStartOf(producers, producerID), ok
}

// MaxDescribedPartitions bounds a DescribeProducers response, which has about 40 bytes for each
// producer that a partition knows.
const MaxDescribedPartitions = 32

// describeProducers returns the producers of each partition that leader reports without an error code.
func (c *Client) describeProducers(ctx context.Context, leader int32, partitions []item) (map[item][]Producer, error) {
	producers := make(map[item][]Producer)
	slices.SortFunc(partitions, item.compare)
	for chunk := range slices.Chunk(slices.Compact(partitions), MaxDescribedPartitions) {
		res := c.lookup.Do(ctx, Call{Target: Node(leader), New: func() kmsg.Request { return describeProducersRequest(chunk) }})
		if res.Err != nil {
			return producers, res.Err
		}
		for _, rt := range res.Resp.(*kmsg.DescribeProducersResponse).Topics {
			for _, rp := range rt.Partitions {
				if rp.ErrorCode == 0 {
					producers[item{rt.Topic, rp.Partition}] = rp.ActiveProducers
				}
			}
		}
	}
	return producers, nil
}

// describeProducersRequest returns a request for partitions that are sorted by topic.
func describeProducersRequest(partitions []item) kmsg.Request {
	topics := make([]request.Topic, 0, 1)
	for _, p := range partitions {
		topics = request.AppendPartition(topics, p.name, p.partition)
	}
	return request.DescribeProducers(topics...)
}
