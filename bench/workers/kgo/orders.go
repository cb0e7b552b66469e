package main

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/orders"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

func (c *client) OrderWriter(ctx context.Context) (worker.OrderWriter, error) {
	if c.job.Commits == worker.NoCommits {
		return c.plainOrderWriter()
	}
	idle := make(chan *kgo.Client, c.job.IDs)
	err := worker.Each(c.job.IDs, c.job.IDs, func(i int) error {
		cl, err := c.transactional(ctx, fmt.Sprintf("%s-%d", c.job.Prefix, i))
		idle <- cl
		return err
	})
	if err != nil {
		return nil, err
	}
	return orders.Writer(c.job, func(ctx context.Context, records ...*kgo.Record) error {
		cl := <-idle
		defer func() { idle <- cl }()
		if err := cl.BeginTransaction(); err != nil {
			return err
		}
		if err := cl.ProduceSync(ctx, records...).FirstErr(); err != nil { // ends the linger
			return err
		}
		return cl.EndTransaction(ctx, kgo.TryCommit)
	}), nil
}

func (c *client) plainOrderWriter() (worker.OrderWriter, error) {
	cl, err := kgo.NewClient(c.opts...)
	if err != nil {
		return nil, err
	}
	return orders.Writer(c.job, func(ctx context.Context, records ...*kgo.Record) error {
		return cl.ProduceSync(ctx, records...).FirstErr()
	}), nil
}
