package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// topics are those of one measurement.
type topics struct {
	cfg             config
	in, out, claims string
	cl              *kgo.Client
	admin           *kadm.Client
	nc              *netclient.Client
}

func newTopics(cfg config) (*topics, error) {
	name := fmt.Sprint("bench-", time.Now().UnixMilli())
	cl, err := kgo.NewClient(cfg.seeds, kgo.ManualFlushing(), kgo.MaxBufferedRecords(2*cfg.txn),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return nil, err
	}
	nc, err := netclient.New(cfg.seeds)
	if err != nil {
		cl.Close()
		return nil, err
	}
	return &topics{cfg: cfg, in: name + "-in", out: name + "-out", claims: name + "-claims", cl: cl, admin: kadm.NewClient(cl), nc: nc}, nil
}

func (t *topics) create(ctx context.Context) error {
	for topic, partitions := range map[string]int{t.in: t.cfg.partitions, t.out: 1} {
		if _, err := t.admin.CreateTopic(ctx, int32(partitions), -1, nil, topic); err != nil {
			return fmt.Errorf("creating %s: %w", topic, err)
		}
	}
	return shareconsumer.CreateClaimLog(ctx, t.nc, t.claims, nil)
}

// load writes the input of one run. A broker hands out whole batches, so each batch has the
// records of one transaction.
func (t *topics) load(ctx context.Context) error {
	value := make([]byte, t.cfg.size)
	for done := 0; done < t.cfg.n; done += t.cfg.txn {
		var first kgo.FirstErrPromise
		for range min(t.cfg.txn, t.cfg.n-done) {
			t.cl.Produce(ctx, &kgo.Record{Topic: t.in, Partition: int32(done / t.cfg.txn % t.cfg.partitions), Value: value}, first.Promise())
		}
		if err := t.cl.Flush(ctx); err != nil {
			return err
		}
		if err := first.Err(); err != nil {
			return err
		}
	}
	return nil
}

// claimLogSize counts claims, markers and checkpoints. The bytes are those of the largest replica,
// with deleted entries whose segment is still there.
func (t *topics) claimLogSize(ctx context.Context) (map[string]int64, error) {
	starts, startErr := t.admin.ListStartOffsets(ctx, t.claims)
	ends, endErr := t.admin.ListEndOffsets(ctx, t.claims)
	dirs, dirErr := t.admin.DescribeAllLogDirs(ctx, kadm.TopicsSet{t.claims: {0: {}}})
	if err := errors.Join(startErr, endErr, dirErr, starts.Error(), ends.Error()); err != nil {
		return nil, err
	}
	var bytes int64
	for _, broker := range dirs {
		bytes = max(bytes, broker.Size())
	}
	end := ends[t.claims][0].Offset
	return map[string]int64{"entries": end - starts[t.claims][0].Offset, "entries_written": end, "disk_bytes": bytes}, nil
}

// close deletes the topics.
func (t *topics) close(ctx context.Context) error {
	defer t.cl.Close()
	defer t.nc.Close()
	deleted, err := t.admin.DeleteTopics(ctx, t.in, t.out, t.claims)
	return errors.Join(err, deleted.Error())
}
