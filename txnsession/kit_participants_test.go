package txnsession_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnsession"
)

// part is a participant made of functions.
type part struct {
	flush, discard func(context.Context) error
	settle         func(txnsession.Verdict)
}

func (p *part) Flush(ctx context.Context) error {
	if p.flush == nil {
		return nil
	}
	return p.flush(ctx)
}

func (p *part) Discard(ctx context.Context) error {
	if p.discard == nil {
		return nil
	}
	return p.discard(ctx)
}

func (p *part) Settle(v txnsession.Verdict) {
	if p.settle != nil {
		p.settle(v)
	}
}

// rawWriter is the simplest writer: it sends one Produce at a time, not on the network.
type rawWriter struct {
	part

	k       *kit
	s       *txnsession.Session
	txn     *txnsession.Txn
	settled []txnsession.Verdict
}

func (k *kit) writer(s *txnsession.Session) *rawWriter {
	w := &rawWriter{k: k, s: s}
	w.settle = func(v txnsession.Verdict) { w.settled = append(w.settled, v) }
	return w
}

func (w *rawWriter) write(partition int32, value string) error {
	txn, err := w.s.Enlist(w, txnsession.PhaseSend)
	if err != nil {
		return err
	}
	w.txn = txn
	return w.k.writeIn(w.k.Ctx(), w.s.TransactionalID(), txn, partition, value)
}

// writeIn writes a record in a transaction.
func (k *kit) writeIn(ctx context.Context, id string, txn *txnsession.Txn, partition int32, value string) error {
	seq, err := txn.Own(ctx, k.Topic, [16]byte{}, partition)
	if err != nil {
		return err
	}
	offset, err := k.produce(ctx, id, txn, partition, seq, value)
	if err != nil {
		txn.Fail(&txnsession.Error{Op: "produce", Err: err})
		return err
	}
	txn.Advance(k.Topic, [16]byte{}, partition, 1)
	txn.Wrote(k.Topic, partition, offset)
	return nil
}

// produce sends a record until the leader responds.
func (k *kit) produce(ctx context.Context, id string, txn *txnsession.Txn, partition, seq int32, value string) (offset int64, err error) {
	req := kmsg.NewPtrProduceRequest()
	req.TransactionID, req.Acks, req.TimeoutMillis = &id, -1, 5000
	rt := kmsg.NewProduceRequestTopic()
	rt.Topic = k.Topic
	rp := kmsg.NewProduceRequestTopicPartition()
	rp.Partition, rp.Records = partition, encodeBatch(txn, seq, []string{value})
	rt.Partitions = append(rt.Partitions, rp)
	req.Topics = append(req.Topics, rt)
	for {
		resp, err := (produceRequest{req, txn.TransactionVersion()}).send(ctx, k.raw)
		var got kmsg.ProduceResponseTopicPartition
		if err == nil {
			got = resp.Topics[0].Partitions[0]
			err = kerr.ErrorForCode(got.ErrorCode)
		}
		if !kerr.IsRetriable(err) && !errors.Is(err, errNoLeader) || ctx.Err() != nil {
			return got.BaseOffset, err
		}
		k.tick()
	}
}

var errNoLeader = errors.New("no leader")

// produceRequest is a Produce whose version fits the transaction version and identifies
// topics by name.
type produceRequest struct {
	*kmsg.ProduceRequest
	txnVersion int16
}

func (r produceRequest) MaxVersion() int16 {
	if r.txnVersion < 2 {
		return 11
	}
	return 12
}

func (r produceRequest) send(ctx context.Context, cl *kgo.Client) (*kmsg.ProduceResponse, error) {
	leader, err := leaderOf(ctx, cl, r.Topics[0].Topic, r.Topics[0].Partitions[0].Partition)
	if err != nil {
		return nil, err
	}
	resp, err := cl.Broker(int(leader)).Request(ctx, r)
	if err != nil {
		return nil, err
	}
	return resp.(*kmsg.ProduceResponse), nil
}

func leaderOf(ctx context.Context, cl *kgo.Client, topic string, partition int32) (int32, error) {
	meta, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, cl)
	if err != nil {
		return 0, err
	}
	for _, t := range meta.Topics {
		for _, p := range t.Partitions {
			if *t.Topic == topic && p.Partition == partition {
				return p.Leader, nil
			}
		}
	}
	return 0, fmt.Errorf("%w of %s partition %d", errNoLeader, topic, partition)
}

func encodeBatch(txn *txnsession.Txn, seq int32, values []string) []byte {
	now := time.Now().UnixMilli()
	b := kmsg.RecordBatch{
		PartitionLeaderEpoch: -1, Magic: 2, Attributes: 0x10, LastOffsetDelta: int32(len(values) - 1),
		FirstTimestamp: now, MaxTimestamp: now, ProducerID: txn.ProducerID(), ProducerEpoch: txn.ProducerEpoch(),
		FirstSequence: seq, NumRecords: int32(len(values)),
	}
	for i, v := range values {
		r := kmsg.Record{OffsetDelta: int32(i), Value: []byte(v)}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		b.Records = r.AppendTo(b.Records)
	}
	b.Length = int32(len(b.AppendTo(nil)) - 12)
	raw := b.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[17:], crc32.Checksum(raw[21:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}
