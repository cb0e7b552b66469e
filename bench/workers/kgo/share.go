package main

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/handler"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

func (c *client) Drain(ctx context.Context, job worker.Job, id string, m *worker.Meter) error {
	return copyShared(ctx, &job, id, append(slices.Clone(c.opts), kgo.DefaultProduceTopic(job.Topic)), m)
}

// copyShared makes each poll of a share group a transaction. It acknowledges the records after the commit, so it
// copies them at least once.
func copyShared(ctx context.Context, job *worker.Job, id string, opts []kgo.Opt, m *worker.Meter) error {
	consumer, err := kgo.NewClient(append(slices.Clone(opts), kgo.ShareGroup(job.Group), kgo.ConsumeTopics(job.Input))...)
	if err != nil {
		return err
	}
	defer consumer.Close()
	producer, err := kgo.NewClient(append(slices.Clone(opts), kgo.TransactionalID(id))...)
	if err != nil {
		return err
	}
	defer producer.Close()
	for finish := context.WithoutCancel(ctx); ; {
		fetches := consumer.PollFetches(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err := errors.Join(fetches.Err(), producer.BeginTransaction()); err != nil {
			return err
		}
		// There is no promise: a record that fails is missing when the topic is checked.
		fetches.EachRecord(func(r *kgo.Record) { producer.Produce(finish, handler.Output(job, r), nil) })
		if err := errors.Join(producer.Flush(finish), producer.EndTransaction(finish, kgo.TryCommit)); err != nil {
			return err
		}
		fetches.EachRecord(func(r *kgo.Record) { r.Ack(kgo.AckAccept) })
		m.Committed(fetches.NumRecords())
	}
}
