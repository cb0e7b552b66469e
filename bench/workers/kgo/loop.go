package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/handler"
	"github.com/ktxn/ktxn/bench/internal/kgoopts"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

// callsPerSlot is the length of a transaction with Concurrency. No call runs during a commit, so a
// short one would be unfair to kgo.
const callsPerSlot = 20

// Copy makes each poll of a GroupTransactSession a transaction.
func (c *client) Copy(ctx context.Context, group string, m *worker.Meter) error {
	job := &c.job
	opts := append(slices.Clone(c.opts), kgo.WithHooks(kgoopts.RequestHook{Meter: m}))
	if job.Shared {
		return copyShared(ctx, job, job.Group, opts, m)
	}
	s, err := kgo.NewGroupTransactSession(append(opts, kgo.TransactionalID(group),
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(job.Input), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	if err != nil {
		return err
	}
	defer s.Close()
	limit := cmp.Or(job.Records, job.Concurrency*callsPerSlot) // 0 is all that has been fetched
	for finish := context.WithoutCancel(ctx); ; {
		fetches := s.PollRecords(ctx, limit)
		m.Admit(fetches.NumRecords())
		if ctx.Err() != nil {
			return nil
		}
		if err := errors.Join(fetches.Err(), s.Begin()); err != nil {
			return err
		}
		// There is no promise: a record that fails is missing when the topic is checked.
		produce := func(r *kgo.Record) { s.Produce(finish, handler.Output(job, r), nil) }
		if job.Concurrency > 0 {
			fanOut(job, fetches, produce)
		} else {
			fetches.EachRecord(produce)
		}
		committed, err := s.End(finish, kgo.TryCommit)
		if err != nil {
			return err
		}
		if !committed {
			return errors.New("a transaction was aborted")
		}
		m.Committed(fetches.NumRecords())
	}
}

// fanOut processes the records with a goroutine per key. A failed call is retried without a backoff,
// which is the best case for kgo.
func fanOut(job *worker.Job, fetches kgo.Fetches, produce func(*kgo.Record)) {
	byKey := make(map[string][]*kgo.Record)
	fetches.EachRecord(func(r *kgo.Record) { byKey[string(r.Key)] = append(byKey[string(r.Key)], r) })
	slots := make(chan struct{}, job.Concurrency)
	var keys sync.WaitGroup
	for _, records := range byKey {
		keys.Go(func() {
			for len(records) > 0 {
				slots <- struct{}{}
				err := handler.Call(job)
				<-slots
				if err == nil {
					produce(records[0])
					records = records[1:]
				}
			}
		})
	}
	keys.Wait()
}
