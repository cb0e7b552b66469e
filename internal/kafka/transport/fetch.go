package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

// ErrLeaderMoved is returned by Fetch if the node is not the partition leader. Call
// RefreshTopics to find the new leader.
var ErrLeaderMoved = errors.New("the partition has moved to another leader")

// Position is where a Fetch begins to read.
type Position struct {
	Topic string
	// TopicID, if set, guards against reading a topic that was recreated under the same
	// name.
	TopicID   [16]byte
	Partition int32
	Offset    int64
}

// maxFetchBytes limits the size of a Fetch response, unless a single batch is larger.
const maxFetchBytes = 1 << 20

// Fetch reads one chunk of a partition from its leader and returns it with the next offset.
// It includes transaction markers and the records of open and aborted transactions. If no
// data is available, the broker blocks for up to maxWait. While the client is over its quota,
// Fetch waits and retries until ctx is done.
func (c *Client) Fetch(ctx context.Context, leader int32, from Position, maxWait time.Duration) (kgo.FetchPartition, int64, error) {
	rp, err := c.fetch(ctx, leader, from, fetchOpts{wait: maxWait, maxBytes: maxFetchBytes})
	if err != nil {
		return kgo.FetchPartition{}, 0, err
	}
	fp, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
		KeepControlRecords: true, Offset: from.Offset, IsolationLevel: kgo.ReadUncommitted(),
		Topic: from.Topic, Partition: from.Partition,
	}, rp, kgo.DefaultDecompressor(), nil)
	return fp, next, fp.Err
}

// FetchCommitted is like Fetch, but stops at the last stable offset or after one batch. It
// neither waits for data nor decodes it.
func (c *Client) FetchCommitted(ctx context.Context, leader int32, from Position, oneBatch bool) (*kmsg.FetchResponseTopicPartition, error) {
	return c.fetch(ctx, leader, from, committedOpts(oneBatch, 0))
}

// remoteReadWait lets a read from tiered storage finish. Before Kafka 3.8, that gets only the request's wait.
const remoteReadWait = 500 * time.Millisecond

// FetchTiered is FetchCommitted for an offset that is in tiered storage.
func (c *Client) FetchTiered(ctx context.Context, leader int32, from Position, oneBatch bool) (*kmsg.FetchResponseTopicPartition, error) {
	return c.fetch(ctx, leader, from, committedOpts(oneBatch, remoteReadWait))
}

func committedOpts(oneBatch bool, wait time.Duration) fetchOpts {
	opts := fetchOpts{wait: wait, maxBytes: maxFetchBytes, isolationLevel: request.ReadCommitted}
	if oneBatch {
		opts.maxBytes = 1 // brokers return at least one batch
	}
	return opts
}

// FetchUncommitted is like Fetch for an offset that has been written, and does not decode the response.
func (c *Client) FetchUncommitted(ctx context.Context, leader int32, from Position) (*kmsg.FetchResponseTopicPartition, error) {
	return c.fetch(ctx, leader, from, fetchOpts{wait: remoteReadWait, maxBytes: maxFetchBytes})
}

// BatchAt returns the batch that contains an offset, or the next one. Its records are not decoded.
func (c *Client) BatchAt(ctx context.Context, leader int32, at Position) (batch kmsg.RecordBatch, _ error) {
	rp, err := c.fetch(ctx, leader, at, fetchOpts{maxBytes: 1}) // brokers return at least one batch
	if err == nil {
		err = batch.ReadFrom(rp.RecordBatches)
	}
	return batch, err
}

var errThrottled = errors.New("the broker has throttled the Fetch, and returned no data")

type fetchOpts struct {
	wait           time.Duration
	maxBytes       int32
	isolationLevel int8
}

// fetch returns the undecoded response for one partition. It retries while the broker throttles the client.
func (c *Client) fetch(ctx context.Context, leader int32, from Position, opts fetchOpts) (*kmsg.FetchResponseTopicPartition, error) {
	waiting := NewWaitLog(c.log, "the fetch quota to allow a read")
	for {
		res := c.lookup.Do(ctx, fetchCall(leader, from, opts))
		switch {
		case res.Class == ClassRefresh:
			return nil, errors.Join(ErrLeaderMoved, res.Err)
		case res.Err != nil:
			return nil, res.Err
		}
		resp := res.Resp.(*kmsg.FetchResponse)
		for _, rt := range resp.Topics {
			for i := range rt.Partitions {
				waiting.Over()
				return &rt.Partitions[i], nil
			}
		}
		if resp.ThrottleMillis <= 0 {
			return nil, errors.New("the Fetch response does not include the partition")
		}
		waiting.Failed(errThrottled, "broker", leader, "topic", from.Topic, "partition", from.Partition)
		// kgo would wait too, but in the goroutine that writes all of the lane's requests to the broker.
		if err := sleepBeforeRetry(ctx, time.Duration(resp.ThrottleMillis)*time.Millisecond, c.Done()); err != nil {
			if ctx.Err() != nil {
				err = fmt.Errorf("%w: the client is over its fetch quota on broker %d", context.Cause(ctx), leader)
			}
			return nil, err
		}
		// A throttled response does not count toward the quota, so one that exceeds it alone must shrink.
		opts.maxBytes = max(1, opts.maxBytes/4)
	}
}

func fetchCall(leader int32, from Position, opts fetchOpts) Call {
	call := Call{
		Target: Node(leader),
		New: func() kmsg.Request {
			req := request.Fetch(from.Topic, from.TopicID, from.Partition, from.Offset, opts.maxBytes)
			req.MaxWaitMillis = int32(opts.wait / time.Millisecond)
			req.MinBytes = 1
			req.IsolationLevel = opts.isolationLevel
			if opts.isolationLevel == request.ReadCommitted {
				// The partition's limit is enough. If the response's limit is reached,
				// kfake omits the aborted transactions.
				req.MaxBytes = math.MaxInt32
			}
			return req
		},
		Code: fetchCode,
	}
	const namesTopicsByID = 13
	if from.TopicID == [16]byte{} {
		call.MaxVersion = namesTopicsByID - 1
	} else {
		call.MinVersion = namesTopicsByID
	}
	return call
}

func fetchCode(r kmsg.Response) (int16, string) {
	resp := r.(*kmsg.FetchResponse)
	if resp.ErrorCode != 0 {
		return resp.ErrorCode, ""
	}
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			return rp.ErrorCode, ""
		}
	}
	return 0, ""
}

// TxnMarker reports whether r is a transaction marker and, if so, whether it is a commit
// marker.
func TxnMarker(r *kgo.Record) (committed, ok bool) {
	if !r.Attrs.IsControl() || len(r.Key) < 4 {
		return false, false
	}
	kind := binary.BigEndian.Uint16(r.Key[2:])
	return kind == 1, kind <= 1
}
