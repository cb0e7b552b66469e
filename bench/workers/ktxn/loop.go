package main

import (
	"context"
	"io"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/handler"
	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

type commitHook struct{ meter *worker.Meter }

// OnLoopCommit implements txnloop.HookCommit.
func (h commitHook) OnLoopCommit(c txnloop.Commit) { h.meter.Committed(c.Records) }

func (c *client) Copy(ctx context.Context, group string, m *worker.Meter) error {
	job := &c.job
	netOpts := []kgo.Opt{kgo.SeedBrokers(job.Brokers...), netclient.WithHooks(commitHook{m})}
	if job.Failing > 0 || job.Tenants {
		// Without a logger, the loop would print the injected failures.
		netOpts = append(netOpts, kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelError, nil)))
	}
	nc, err := netclient.New(netOpts...)
	if err != nil {
		return err
	}
	defer nc.Close()

	handle := func(ctx context.Context, tx *txnloop.Tx, records []*kgo.Record) error {
		m.Admit(len(records))
		for _, r := range records {
			if job.Concurrency > 0 {
				if err := call(job, r); err != nil {
					return err
				}
			}
			tx.Produce(ctx, handler.Output(job, r), nil)
		}
		return nil
	}
	opts := append(concurrency(job.Concurrency), txnloop.ProducerOpts(c.opts...))
	if job.PastGaps {
		opts = append(opts, commitPastGaps())
	}
	if job.Records > 0 {
		opts = append(opts, txnloop.MaxRecords(job.Records), txnloop.CommitEvery(0))
	}
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup(group, []string{job.Input}), handle, opts...)
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func call(job *worker.Job, r *kgo.Record) error {
	if job.Tenants {
		return retriable(handler.CallTenant(job, r.Value))
	}
	return handler.Call(job)
}
