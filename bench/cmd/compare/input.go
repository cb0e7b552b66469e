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
type backlog struct{ records, keys, partitions int }

func (b backlog) load(ctx context.Context, job worker.Job, topic string) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(job.Brokers...), kgo.DefaultProduceTopic(topic), kgo.MaxBufferedRecords(50_000))
	if err != nil {
		return err
	}
	defer cl.Close()
	values := slices.Collect(slices.Chunk(setup.Payload(), job.Size))
	var loaded kgo.FirstErrPromise
	for i := range b.records {
		// With a fixed step, each key would have only two values, which compress too well.
		value := values[(i+i/len(values))%len(values)]
		cl.Produce(ctx, kgo.KeySliceRecord(strconv.AppendInt(nil, int64(i%b.keys), 10), value), loaded.Promise())
	}
	return loaded.Err()
}

// loadBatches writes the input of a Share or Bill row. A broker hands out whole batches, so each batch has the
// records of one transaction. The batches take the partitions in turn.
func loadBatches(ctx context.Context, job worker.Job, batches int) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(job.Brokers...), kgo.DefaultProduceTopic(job.Input),
		kgo.ManualFlushing(), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return err
	}
	defer cl.Close()
	values := slices.Collect(slices.Chunk(setup.Payload(), job.Size))
	for first := 0; first < batches; first += job.Partitions {
		var loaded kgo.FirstErrPromise
		for i := range min(job.Partitions, batches-first) * job.Records {
			value := values[(first*job.Records+i)%len(values)]
			cl.Produce(ctx, &kgo.Record{Value: value, Partition: int32(i / job.Records)}, loaded.Promise())
		}
		if err := cl.Flush(ctx); err != nil {
			return err
		}
		if err := loaded.Err(); err != nil {
			return err
		}
	}
	return nil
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
