package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/handler"
	"github.com/ktxn/ktxn/bench/internal/kgoopts"
	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnsession"
)

func (*client) Drain(ctx context.Context, job worker.Job, id string, m *worker.Meter) error {
	opts, err := kgoopts.For(job) // each job has its own output topic
	if err != nil {
		return err
	}
	if job.API == worker.LoopAPI {
		member := client{job: job, opts: opts}
		return member.Copy(ctx, job.Group, m)
	}
	nc, err := netclient.New(kgo.SeedBrokers(job.Brokers...), hooksFor(m))
	if err != nil {
		return err
	}
	defer nc.Close()
	if job.API == worker.SinkAPI {
		return runSink(ctx, nc, &job, id)
	}
	b := biller{job: &job, opts: append(opts, kgo.RecordDeliveryTimeout(10*time.Second)), meter: m}
	return b.runLikeREADME(ctx, nc, id)
}

// runLikeREADME runs the README's worker, but with the job's limit for a poll.
func (b *biller) runLikeREADME(ctx context.Context, nc *netclient.Client, id string) (err error) {
	b.orders, err = shareconsumer.New(nc, b.job.Group, shareconsumer.Topics(b.job.Input), shareconsumer.ClaimLog(b.job.ClaimLog), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer b.orders.Close(ctx)
	if b.pool, err = txnsession.NewPool(nc, id, 1); err != nil {
		return err
	}
	defer b.pool.Close(ctx)
	if err := b.pool.Initialize(ctx); err != nil {
		return err
	}
	return b.runWorker(ctx)
}

func runSink(ctx context.Context, nc *netclient.Client, job *worker.Job, id string) error {
	cfg := sharesink.Config{Group: job.Group, Topics: []string{job.Input}, Mode: sharesink.ExactlyOnce, TransactionalIDPrefix: id, ClaimLog: job.ClaimLog}
	sink, err := sharesink.New(nc, cfg, func() sharesink.Task { return &copyTask{job: job} })
	if err != nil {
		return err
	}
	return sink.Run(ctx)
}

// copyTask is a sink task that copies its records to the job's topic.
type copyTask struct {
	job *worker.Job
	out sharesink.TaskContext
}

func (t *copyTask) Start(_ context.Context, out sharesink.TaskContext) error {
	t.out = out
	return nil
}

func (t *copyTask) Put(ctx context.Context, records []*shareconsumer.Record) error {
	for _, r := range records {
		copied := handler.Output(t.job, r.Record)
		copied.Topic = t.job.Topic
		t.out.Produce(ctx, copied, nil)
	}
	return nil
}

func (*copyTask) Stop(context.Context) error { return nil }
