package topic

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// batchWriters is the number of goroutines that send batches concurrently.
const batchWriters = 16

// WriteBatches fills an empty topic with uncompressed batches of exactly perBatch records, which take the partitions in
// turn. It calls record concurrently, with each record's number.
//
// A broker hands out whole batches to a share group, so their size decides the rate. A kgo producer cannot guarantee
// it: even with ManualFlushing, it splits the batches that it fills while it loads metadata.
func (t *Topic) WriteBatches(ctx context.Context, batches, perBatch int, record func(n int) (key, value []byte)) error {
	// A request has at most one batch for each partition. Waiting for the followers each time would take minutes.
	cl, err := kgo.NewClient(kgo.SeedBrokers(t.brokers...), kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite())
	if err != nil {
		return err
	}
	defer cl.Close()
	m, err := t.admin.Metadata(ctx, t.Name)
	if err := errors.Join(err, m.Topics.Error()); err != nil {
		return err
	}
	detail := m.Topics[t.Name]
	err = worker.Each((batches+t.partitions-1)/t.partitions, batchWriters, func(round int) error {
		byLeader := make(map[int32][]kmsg.ProduceRequestTopicPartition)
		for batch := round * t.partitions; batch < min((round+1)*t.partitions, batches); batch++ {
			p := detail.Partitions[int32(batch%t.partitions)]
			encoded := encodeBatch(batch*perBatch, perBatch, record)
			byLeader[p.Leader] = append(byLeader[p.Leader], kmsg.ProduceRequestTopicPartition{Partition: p.Partition, Records: encoded})
		}
		for leader, partitions := range byLeader {
			req := kmsg.NewPtrProduceRequest()
			req.Topics = []kmsg.ProduceRequestTopic{{Topic: t.Name, TopicID: detail.ID, Partitions: partitions}}
			resp, err := req.RequestWith(ctx, cl.Broker(int(leader)))
			if err != nil {
				return err
			}
			for _, p := range resp.Topics[0].Partitions {
				if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return t.awaitReplication(ctx, batches*perBatch)
}

func encodeBatch(first, records int, record func(n int) (key, value []byte)) []byte {
	now := time.Now().UnixMilli()
	batch := kmsg.RecordBatch{
		Magic: 2, NumRecords: int32(records), LastOffsetDelta: int32(records - 1), FirstTimestamp: now, MaxTimestamp: now,
		ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, PartitionLeaderEpoch: -1,
	}
	for i := range records {
		r := kmsg.Record{OffsetDelta: int32(i)}
		r.Key, r.Value = record(first + i)
		r.Length = int32(len(r.AppendTo(nil)) - 1) // a length of 0 takes one byte
		batch.Records = r.AppendTo(batch.Records)
	}
	// The length and the checksum each cover the bytes that follow them.
	const lengthAt, crcAt = 8, 17
	raw := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[lengthAt:], uint32(len(raw[lengthAt+4:])))
	binary.BigEndian.PutUint32(raw[crcAt:], crc32.Checksum(raw[crcAt+4:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}

// awaitReplication waits until the high watermarks add up to a number of records.
func (t *Topic) awaitReplication(ctx context.Context, records int) error {
	for {
		ends, err := t.admin.ListEndOffsets(ctx, t.Name)
		if err := errors.Join(err, ends.Error()); err != nil {
			return err
		}
		replicated := 0
		for _, end := range ends[t.Name] {
			replicated += int(end.Offset)
		}
		if replicated >= records {
			return nil
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
