package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/setup"
	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	// backlogRecords is enough for a turn of the fastest loop.
	backlogRecords = 2_000_000
	backlogKeys    = 10_000
)

// backlog describes an input that rows can share. Its records take the keys in turn.
type backlog struct {
	records, partitions int
	keys                int // 0 for records without a key
	size                int // of a value
	batch               int // records in each producer batch; 0 leaves the batches to kgo
}

// fill writes the backlog to an empty topic.
func (b backlog) fill(ctx context.Context, brokers []string, input *topic.Topic) error {
	if b.batch == 0 {
		return b.load(ctx, brokers, input.Name)
	}
	values := slices.Collect(slices.Chunk(setup.Payload(), b.size))
	return input.WriteBatches(ctx, b.records/b.batch, b.batch, func(n int) (key, value []byte) { return b.key(n), values[n%len(values)] })
}

// load appends the backlog to a topic with a kgo producer.
func (b backlog) load(ctx context.Context, brokers []string, topic string) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.DefaultProduceTopic(topic), kgo.MaxBufferedRecords(50_000))
	if err != nil {
		return err
	}
	defer cl.Close()
	values := slices.Collect(slices.Chunk(setup.Payload(), b.size))
	var loaded kgo.FirstErrPromise
	for i := range b.records {
		// With a fixed step, each key would have only two values, which compress too well.
		value := values[(i+i/len(values))%len(values)]
		cl.Produce(ctx, kgo.KeySliceRecord(b.key(i), value), loaded.Promise())
	}
	return loaded.Err()
}

func (b backlog) key(record int) []byte {
	if b.keys == 0 {
		return nil
	}
	return strconv.AppendInt(nil, int64(record%b.keys), 10)
}

// prepare leaves job.IDs transactions of one record open, and lists them in job.Prepared.
func prepare(ctx context.Context, job worker.Job, prefix string) error {
	nc, err := netclient.New(kgo.SeedBrokers(job.Brokers...))
	if err != nil {
		return err
	}
	defer nc.Close()
	lines := make([][]byte, job.IDs)
	err = worker.Each(job.IDs, 128, func(i int) error {
		txn, err := prepareOne(ctx, nc, fmt.Sprintf("%s-%d", prefix, i), &kgo.Record{Topic: job.Topic, Value: make([]byte, job.Size)})
		lines[i] = fmt.Appendln(nil, txn.TransactionalID, txn.ProducerID, txn.ProducerEpoch, txn)
		return err
	})
	if err != nil {
		return err
	}
	return os.WriteFile(job.Prepared, bytes.Join(lines, nil), 0o600)
}

func prepareOne(ctx context.Context, nc *netclient.Client, id string, r *kgo.Record) (txnsession.PreparedTxn, error) {
	p, err := producer.NewTransactional(nc, id,
		kgo.ProducerBatchCompression(kgo.NoCompression()), producer.SessionOpts(txnsession.TransactionTimeout(stepTimeout)))
	if err != nil {
		return txnsession.PreparedTxn{}, err
	}
	defer p.Close(ctx) // leaves a prepared transaction open
	if err := p.Initialize(ctx); err != nil {
		return txnsession.PreparedTxn{}, err
	}
	if err := p.Begin(ctx); err != nil {
		return txnsession.PreparedTxn{}, err
	}
	p.Produce(ctx, r, nil)
	return p.Prepare(ctx)
}
