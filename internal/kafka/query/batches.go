package query

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// ReaderAsOfNow is [NewReader] for an ID that does not come from this client's cache. If the cache has another, it may be
// the one that is behind, so it is refreshed first. If either ID is zero, only the name counts.
func ReaderAsOfNow(ctx context.Context, tc *transport.Client, name string, id [16]byte) (Reader, error) {
	ctx, cancel := withStepTimeout(ctx)
	defer cancel()
	began := time.Now()
	err := RetryWithFreshMetadata(ctx, tc, name, func() (retry bool, _ error) {
		t, err := ExistingTopic(ctx, tc, name)
		if err != nil {
			return kerr.IsRetriable(err), err
		}
		if lacksID := id == [16]byte{} || t.ID == [16]byte{}; lacksID {
			id = t.ID
		}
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

// CommittedBatchAt fetches the batch at an offset with read_committed, and does not decode it. The response may have no
// batch, as when the offset is behind an open transaction.
func (r Reader) CommittedBatchAt(ctx context.Context, partition int32, offset int64) (rp *kmsg.FetchResponseTopicPartition, err error) {
	err = r.atLeader(ctx, partition, func(ctx context.Context, leader int32) (retry bool, err error) {
		rp, err = r.fetchByID(ctx, leader, partition, offset, r.committed(true))
		return errors.Is(err, transport.ErrLeaderMoved), err
	})
	return rp, err
}

// BatchesFrom fetches at least one batch from an offset that is known to have been written. It includes open and aborted
// transactions, and decodes nothing.
//
// An empty response is retried, since it does not show that the records are gone. A leader also sends one while it reads
// from tiered storage, and after a restart while its high watermark is behind.
func (r Reader) BatchesFrom(ctx context.Context, partition int32, offset int64) (rp *kmsg.FetchResponseTopicPartition, err error) {
	err = r.atLeader(ctx, partition, func(ctx context.Context, leader int32) (retry bool, err error) {
		rp, err = r.fetchByID(ctx, leader, partition, offset, r.tc.FetchUncommitted)
		if err != nil {
			return errors.Is(err, transport.ErrLeaderMoved), err
		}
		for b := range Batches(rp.RecordBatches) {
			if b.NextOffset() > offset {
				return false, nil
			}
		}
		return true, errWithheld
	})
	return rp, err
}

// fetcher sends one Fetch to a leader.
type fetcher func(ctx context.Context, leader int32, from transport.Position) (*kmsg.FetchResponseTopicPartition, error)

// committed returns a fetcher that stops at the last stable offset, or after one batch.
func (r Reader) committed(oneBatch bool) fetcher {
	return func(ctx context.Context, leader int32, from transport.Position) (*kmsg.FetchResponseTopicPartition, error) {
		return FetchCommitted(ctx, r.tc, leader, from, oneBatch)
	}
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

// Batch is a record batch whose records are not decoded.
type Batch struct {
	kmsg.RecordBatch

	Raw []byte // the whole batch, as part of its response
}

// Batches yields the batches of a Fetch response. It stops at a truncated batch, with which a response may end, or at an
// older message format.
func Batches(raw []byte) iter.Seq[*Batch] {
	const offsetAndLength, magic = 12, 2
	return func(yield func(*Batch) bool) {
		for rest := raw; ; {
			b := new(Batch)
			if b.ReadFrom(rest) != nil || b.Magic != magic {
				return
			}
			b.Raw = rest[:offsetAndLength+int(b.Length)]
			rest = rest[len(b.Raw):]
			if !yield(b) {
				return
			}
		}
	}
}

// NextOffset returns the offset after the batch.
func (b *Batch) NextOffset() int64 { return b.FirstOffset + int64(b.LastOffsetDelta) + 1 }

// The attributes of a record batch.
const (
	transactionalBit = 0x10
	controlBit       = 0x20
)

// IsControl reports whether the batch has a control record, such as a transaction marker.
func (b *Batch) IsControl() bool { return b.Attributes&controlBit != 0 }

// IsAborted reports whether the first batch of a read_committed response has aborted records. The response's list does
// not say where a transaction ends, so it does not decide that for a later batch.
func (b *Batch) IsAborted(rp *kmsg.FetchResponseTopicPartition) bool {
	hasTransactionalRecords := b.Attributes&transactionalBit != 0 && !b.IsControl()
	return hasTransactionalRecords && slices.ContainsFunc(rp.AbortedTransactions, func(t kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
		return t.ProducerID == b.ProducerID && t.FirstOffset <= b.FirstOffset
	})
}
