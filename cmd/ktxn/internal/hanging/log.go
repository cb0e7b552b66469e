package hanging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	kafkaquery "github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
)

const fetchBytes = 1 << 20

var errDeleted = errors.New("the leader no longer has it")

// batch is a record batch. Only a control batch keeps its records.
type batch struct{ *kafkaquery.Batch }

// outcome returns the outcome that a marker records. It is empty for other batches,
// and for a marker that compaction has emptied.
func (b *batch) outcome() Outcome {
	var record kmsg.Record
	var key kmsg.ControlRecordKey
	if !b.IsControl() || record.ReadFrom(b.Records) != nil || key.ReadFrom(record.Key) != nil {
		return ""
	}
	switch key.Type {
	case kmsg.ControlRecordKeyTypeCommit:
		return Commit
	case kmsg.ControlRecordKeyTypeAbort:
		return Abort
	}
	return ""
}

// splitBatches parses the batches of a fetch response.
func splitBatches(raw []byte) (batches []*batch) {
	for b := range kafkaquery.Batches(raw) {
		b.Raw = nil
		if !b.IsControl() {
			b.Records = nil
		}
		batches = append(batches, &batch{b})
	}
	return batches
}

// fetch reads a partition, including the records of open transactions. It returns at least one batch
// if there is any.
func (c *Cluster) fetch(ctx context.Context, in Partition, offset int64, maxBytes int32) (*kmsg.FetchResponseTopicPartition, error) {
	node, err := c.leader(in)
	if err != nil {
		return nil, err
	}
	for attempt := 0; ; attempt++ {
		req := request.Fetch(in.Topic, c.topics[in.Topic].id, in.Index, offset, maxBytes)
		resp, err := req.RequestWith(ctx, broker{c, node})
		switch {
		case err != nil:
			return nil, err
		case resp.ErrorCode != 0:
			return nil, kerr.ErrorForCode(resp.ErrorCode)
		case len(resp.Topics) > 0 && len(resp.Topics[0].Partitions) > 0:
			got := &resp.Topics[0].Partitions[0]
			return got, kerr.ErrorForCode(got.ErrorCode)
		case resp.ThrottleMillis <= 0:
			return nil, errOmitted
		case !pause(ctx, attempt):
			return nil, fmt.Errorf("the fetch quota is exceeded for %v", time.Duration(resp.ThrottleMillis)*time.Millisecond)
		}
	}
}

// readFirstBatch sets the finding's first batch and, in __consumer_offsets, its keys and group.
func (c *Cluster) readFirstBatch(ctx context.Context, f *Finding) error {
	maxBytes := int32(1)
	if f.Topic == offsetsTopic { // later batches may have other groups and topics
		maxBytes = fetchBytes
	}
	rp, err := c.fetch(ctx, f.Partition, f.Offset, maxBytes)
	if errors.Is(err, kerr.OffsetOutOfRange) {
		return errDeleted
	}
	if err != nil {
		return err
	}
	batches := splitBatches(rp.RecordBatches)
	if len(batches) == 0 || batches[0].FirstOffset != f.Offset || batches[0].ProducerID != f.ProducerID {
		return errDeleted
	}
	f.first = batches[0]
	if f.Topic == offsetsTopic {
		f.readKeys(rp)
	}
	return nil
}

// readKeys collects the keys of the offsets that the finding's producer has written in a fetched part of
// __consumer_offsets. The first key names the finding's group.
func (f *Finding) readKeys(rp *kmsg.FetchResponseTopicPartition) {
	fp, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Offset: f.Offset, Topic: f.Topic, Partition: f.Index}, rp, kgo.DefaultDecompressor(), nil)
	for _, r := range fp.Records {
		var key kmsg.OffsetCommitKey
		if r.ProducerID == f.ProducerID && key.ReadFrom(r.Key) == nil {
			f.keys = append(f.keys, key)
			f.Group = cmp.Or(f.Group, key.Group)
			f.hasAllKeys = r.Timestamp.UnixMilli() >= f.producer.LastTimestamp
		}
	}
}
