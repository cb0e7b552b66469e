package main

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// sequence commits a transaction in the fewest steps that TV2 allows. It does not retry, so the previous
// transaction must be complete.
type sequence struct {
	cl         *kgo.Client
	topic      kadm.TopicDetail
	id         string
	producerID int64
	epoch      int16
}

func newSequence(ctx context.Context, job worker.Job, id string) (worker.Producer, error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(job.Brokers...))
	if err != nil {
		return nil, err
	}
	topics, err := kadm.NewClient(cl).ListTopics(ctx, job.Topic)
	if err := errors.Join(err, topics.Error()); err != nil {
		return nil, err
	}
	req := kmsg.InitProducerIDRequest{TransactionalID: &id, TransactionTimeoutMillis: 60_000, ProducerID: -1, ProducerEpoch: -1}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return nil, err
	}
	s := &sequence{cl, topics[job.Topic], id, resp.ProducerID, resp.ProducerEpoch}
	return s.transact, kerr.ErrorForCode(resp.ErrorCode)
}

// transact writes value i to partition i.
func (s *sequence) transact(ctx context.Context, values [][]byte) error {
	n := len(values)
	if n > 1 { // a single leader is faster if it adds the partition itself
		if err := s.register(ctx); err != nil {
			return fmt.Errorf("add partitions: %w", err)
		}
	}
	if err := worker.Each(n, n, func(i int) error { return s.produce(ctx, int32(i), values[i]) }); err != nil {
		return fmt.Errorf("produce: %w", err)
	}
	req := kmsg.EndTxnRequest{TransactionalID: s.id, ProducerID: s.producerID, ProducerEpoch: s.epoch, Commit: true}
	resp, err := req.RequestWith(ctx, s.cl)
	if err != nil {
		return err
	}
	s.producerID, s.epoch = resp.ProducerID, resp.ProducerEpoch
	return kerr.ErrorForCode(resp.ErrorCode)
}

// register adds all partitions of the topic. kgo sends a request for one transaction as version 3.
func (s *sequence) register(ctx context.Context) error {
	req := kmsg.AddPartitionsToTxnRequest{
		TransactionalID: s.id, ProducerID: s.producerID, ProducerEpoch: s.epoch,
		Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: s.topic.Topic, Partitions: s.topic.Partitions.Numbers()}},
	}
	resp, err := req.RequestWith(ctx, s.cl)
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			err = errors.Join(err, kerr.ErrorForCode(p.ErrorCode))
		}
	}
	return err
}

func (s *sequence) produce(ctx context.Context, partition int32, value []byte) error {
	req := kmsg.ProduceRequest{TransactionID: &s.id, Acks: -1, TimeoutMillis: 10_000, Topics: []kmsg.ProduceRequestTopic{{
		Topic: s.topic.Topic, TopicID: s.topic.ID,
		Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: s.encode(value)}},
	}}}
	resp, err := req.RequestWith(ctx, s.cl.Broker(int(s.topic.Partitions[partition].Leader)))
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			err = errors.Join(err, kerr.ErrorForCode(p.ErrorCode))
		}
	}
	return err
}

// encode returns a batch of one record. Its sequence number is 0, because each commit bumps the epoch.
func (s *sequence) encode(value []byte) []byte {
	const (
		transactional         = 1 << 4
		afterLength, afterCRC = 12, 21 // offsets in a batch
	)
	record := kmsg.Record{Value: value}
	record.Length = int32(len(record.AppendTo(nil)[1:])) // a length of 0 takes one byte
	batch := kmsg.RecordBatch{
		Magic: 2, Attributes: transactional, ProducerID: s.producerID, ProducerEpoch: s.epoch,
		FirstTimestamp: time.Now().UnixMilli(), NumRecords: 1, Records: record.AppendTo(nil),
	}
	batch.MaxTimestamp = batch.FirstTimestamp
	draft := batch.AppendTo(nil)
	batch.Length = int32(len(draft[afterLength:]))
	batch.CRC = int32(crc32.Checksum(draft[afterCRC:], crc32.MakeTable(crc32.Castagnoli)))
	return batch.AppendTo(draft[:0])
}
