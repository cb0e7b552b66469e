// Package readback reads records and offsets, for tests and examples that verify a
// transaction's outcome. It uses only franz-go and none of the code under test.
package readback

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Committed is like Visible, but first waits for the markers. A coordinator responds to
// EndTxn before it writes them.
func Committed(ctx context.Context, opts []kgo.Opt, topic string) ([]*kgo.Record, error) {
	if err := AwaitMarkers(ctx, opts, topic); err != nil {
		return nil, err
	}
	return Visible(ctx, opts, topic)
}

// Visible returns the records that a read_committed consumer sees now, by partition and
// offset. Records behind the first one of an open transaction are not among them.
func Visible(ctx context.Context, opts []kgo.Opt, topic string) (records []*kgo.Record, err error) {
	err = retry(ctx, opts, topic, func(ctx context.Context, r *reader) error {
		records, err = r.read(ctx, kgo.ReadCommitted(), r.adm.ListCommittedOffsets)
		return err
	})
	return records, err
}

// All returns every record of a topic, by partition and offset, those of open and
// aborted transactions included.
func All(ctx context.Context, opts []kgo.Opt, topic string) (records []*kgo.Record, err error) {
	err = retry(ctx, opts, topic, func(ctx context.Context, r *reader) error {
		records, err = r.read(ctx, kgo.ReadUncommitted(), r.adm.ListEndOffsets)
		return err
	})
	return records, err
}

// AwaitMarkers waits until no transaction of the topic has markers to write.
func AwaitMarkers(ctx context.Context, opts []kgo.Opt, topic string) error {
	return retry(ctx, opts, topic, func(ctx context.Context, r *reader) error { return r.markersWritten(ctx) })
}

// AwaitEnded waits until every transaction of the topic has ended and its markers are written, so
// that a read_committed consumer reaches the end of each partition.
func AwaitEnded(ctx context.Context, opts []kgo.Opt, topic string) error {
	return retry(ctx, opts, topic, func(ctx context.Context, r *reader) error { return r.noneOpen(ctx) })
}

const (
	// attemptTime is how long to wait for an unresponsive node before trying another.
	attemptTime = 5 * time.Second
	// readTime bounds all attempts together, so that a test without a deadline cannot hang.
	readTime = 2 * time.Minute
)

type reader struct {
	cl    *kgo.Client
	adm   *kadm.Client
	topic string
}

func newClient(opts []kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append(slices.Clip(opts), kgo.DisableClientMetrics(), kgo.MetadataMinAge(10*time.Millisecond))...)
}

// retry calls do until it succeeds. Attempts fail while leaders or coordinators move.
func retry(ctx context.Context, opts []kgo.Opt, topic string, do func(context.Context, *reader) error) error {
	ctx, cancel := context.WithTimeout(ctx, readTime)
	defer cancel()
	cl, err := newClient(opts)
	if err != nil {
		return err
	}
	defer cl.Close()
	r := &reader{cl: cl, adm: kadm.NewClient(cl), topic: topic}
	for {
		err := do(ctx, r)
		if err == nil {
			return nil
		}
		if errors.Is(err, kerr.UnknownTopicOrPartition) {
			return fmt.Errorf("reading %s: %w", topic, err)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("reading %s: %w (last: %w)", topic, context.Cause(ctx), err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// markersWritten returns an error if a transaction of the topic is committed or aborted and
// still has markers to write.
func (r *reader) markersWritten(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTime)
	defer cancel()
	switch has, err := HasListTransactions(ctx, r.cl); {
	case err != nil:
		return err
	case !has:
		return r.markersLogged(ctx)
	}
	ending, err := r.adm.ListTransactions(ctx, nil, []string{"PrepareCommit", "PrepareAbort"})
	if err != nil || len(ending) == 0 {
		return err
	}
	txns, err := r.adm.DescribeTransactions(ctx, ending.TransactionalIDs()...)
	if err != nil {
		return err
	}
	for _, txn := range txns {
		if _, ok := txn.Topics[r.topic]; ok {
			return fmt.Errorf("transaction %s is %s", txn.TxnID, txn.State)
		}
	}
	return nil
}

var errOpen = errors.New("a transaction is open")

// noneOpen returns errOpen if a last stable offset is behind the end of its partition.
func (r *reader) noneOpen(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTime)
	defer cancel()
	ends, err := r.list(ctx, r.adm.ListEndOffsets)
	if err != nil {
		return err
	}
	stable, err := r.list(ctx, r.adm.ListCommittedOffsets)
	if err != nil {
		return err
	}
	for partition, end := range ends[r.topic] {
		if at := stable[r.topic][partition].Offset; at < end.Offset {
			return fmt.Errorf("%w at offset %d of partition %d", errOpen, at, partition)
		}
	}
	return nil
}

func (r *reader) list(ctx context.Context, list listOffsets) (kadm.ListedOffsets, error) {
	listed, err := list(ctx, r.topic)
	if err != nil {
		return nil, err
	}
	return listed, listed.Error()
}

type listOffsets func(ctx context.Context, topics ...string) (kadm.ListedOffsets, error)

// read reads the topic from its start to the ends that listEnds returns.
func (r *reader) read(ctx context.Context, isolation kgo.IsolationLevel, listEnds listOffsets) ([]*kgo.Record, error) {
	attemptCtx, cancel := context.WithTimeout(ctx, attemptTime)
	defer cancel()
	var offsets [2]kadm.ListedOffsets
	for i, list := range []listOffsets{r.adm.ListStartOffsets, listEnds} {
		listed, err := r.list(attemptCtx, list)
		if err != nil {
			return nil, err
		}
		offsets[i] = listed
	}
	topics, err := r.adm.ListTopics(attemptCtx, r.topic)
	if err != nil {
		return nil, err
	}
	var found []*kgo.Record
	for _, p := range topics[r.topic].Partitions.Sorted() {
		start, _ := offsets[0].Lookup(r.topic, p.Partition)
		end, _ := offsets[1].Lookup(r.topic, p.Partition)
		records, err := r.partition(ctx, topics[r.topic].ID, p, isolation, start.Offset, end.Offset)
		if err != nil {
			return nil, err
		}
		found = append(found, records...)
	}
	return found, nil
}

// partition reads from start to end with raw Fetch requests. A consumer cannot report that it
// reached the end if the last records are aborted.
func (r *reader) partition(ctx context.Context, id kadm.TopicID, p kadm.PartitionDetail, isolation kgo.IsolationLevel, start, end int64) ([]*kgo.Record, error) {
	level := int8(0)
	if isolation == kgo.ReadCommitted() {
		level = 1
	}
	var records []*kgo.Record
	for next := start; next < end; {
		req := kmsg.NewPtrFetchRequest()
		req.MaxWaitMillis, req.MinBytes, req.MaxBytes, req.IsolationLevel = 500, 1, 50<<20, level
		rt := kmsg.NewFetchRequestTopic()
		rt.Topic, rt.TopicID = r.topic, id
		rp := kmsg.NewFetchRequestTopicPartition()
		rp.Partition, rp.FetchOffset, rp.PartitionMaxBytes = p.Partition, next, 50<<20
		rt.Partitions = append(rt.Partitions, rp)
		req.Topics = append(req.Topics, rt)
		attemptCtx, cancel := context.WithTimeout(ctx, attemptTime)
		resp, err := req.RequestWith(attemptCtx, r.cl.Broker(int(p.Leader)))
		cancel()
		if err != nil {
			return nil, err
		}
		if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
			return nil, err
		}
		if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
			return nil, errors.New("the Fetch response does not contain exactly one partition")
		}
		got, after := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
			Offset: next, IsolationLevel: isolation, Topic: r.topic, Partition: p.Partition,
		}, &resp.Topics[0].Partitions[0], kgo.DefaultDecompressor(), nil)
		if got.Err != nil {
			return nil, got.Err
		}
		for _, rec := range got.Records {
			if rec.Offset < end { // a batch may extend past the end
				records = append(records, rec)
			}
		}
		next = after
	}
	return records, nil
}
