// Command kgo is the worker that measures franz-go: a client for each transactional ID,
// or raw requests.
package main

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/kgoopts"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

func main() { worker.Main(connect) }

type client struct {
	job   worker.Job
	opts  []kgo.Opt
	conns []*kgo.Client // for raw requests
}

func connect(job worker.Job) (worker.Client, error) {
	producerOpts, err := kgoopts.For(job)
	if err != nil {
		return nil, err
	}
	// A busy broker fails some Produce requests with a retriable error. kgo then loads
	// metadata before it retries, by default at most every 5 s.
	opts := []kgo.Opt{kgo.SeedBrokers(job.Brokers...), kgo.MetadataMinAge(100 * time.Millisecond)}
	for _, opt := range producerOpts {
		opts = append(opts, opt)
	}
	if job.Backoff > 0 {
		opts = append(opts, kgo.ConcurrentTransactionsBackoff(job.Backoff))
	}
	return &client{job: job, opts: opts}, nil
}

func (c *client) Producer(ctx context.Context, id string) (worker.Producer, error) {
	if c.job.Raw {
		return newSequence(ctx, c.job, id)
	}
	if c.job.Pool == 0 {
		return c.single(ctx, id)
	}
	pool := make([]worker.Producer, c.job.Pool)
	for i := range pool {
		var err error
		if pool[i], err = c.single(ctx, fmt.Sprintf("%s-%d", id, i)); err != nil {
			return nil, err
		}
	}
	turn := 0
	return func(ctx context.Context, values [][]byte) error {
		turn++
		return pool[turn%len(pool)](ctx, values)
	}, nil
}

// transactional creates a client and initializes its transactional ID.
func (c *client) transactional(ctx context.Context, id string) (*kgo.Client, error) {
	cl, err := kgo.NewClient(append(slices.Clone(c.opts), kgo.TransactionalID(id))...)
	if err != nil {
		return nil, err
	}
	if _, _, err := cl.ProducerID(ctx); err != nil {
		return nil, err
	}
	return cl, nil
}

func (c *client) single(ctx context.Context, id string) (worker.Producer, error) {
	cl, err := c.transactional(ctx, id)
	if err != nil {
		return nil, err
	}
	var failure atomic.Pointer[error]
	promise := func(_ *kgo.Record, err error) {
		if err != nil {
			failure.Store(new(err)) // with &err, every call would allocate
		}
	}
	return func(ctx context.Context, values [][]byte) error {
		if err := cl.BeginTransaction(); err != nil {
			return err
		}
		for i, v := range values {
			cl.Produce(ctx, &kgo.Record{Value: v, Partition: int32(i)}, promise) // only ManualPartitioner reads Partition
		}
		if err := cl.Flush(ctx); err != nil { // ends the linger
			return err
		}
		if err := failure.Load(); err != nil {
			return *err
		}
		return cl.EndTransaction(ctx, kgo.TryCommit)
	}, nil
}
