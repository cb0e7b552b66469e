package main

import (
	"context"
	"errors"
	"io"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

func runLoop(ctx context.Context, m *meter) error {
	// Without a logger, the loop would print the injected failures.
	quiet := kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelError, nil))
	nc, err := netclient.New(kgo.SeedBrokers(m.cfg.brokers...), quiet, netclient.WithHooks(m))
	if err != nil {
		return err
	}
	defer nc.Close()
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup(m.group, []string{m.cfg.in}),
		txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			out, err := m.call(r)
			if err == nil {
				tx.Produce(ctx, out, nil)
			}
			return err
		}), txnloop.Concurrency(m.cfg.concurrency))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

// runSession makes each poll a transaction.
func runSession(ctx context.Context, m *meter) error {
	s, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(m.cfg.brokers...), kgo.ConsumerGroup(m.group),
		kgo.ConsumeTopics(m.cfg.in), kgo.TransactionalID(m.group), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	if err != nil {
		return err
	}
	defer s.Close()
	for finish := context.WithoutCancel(ctx); ; {
		fetches := s.PollRecords(ctx, m.cfg.poll)
		if ctx.Err() != nil {
			return nil
		}
		if err := errors.Join(fetches.Err(), s.Begin()); err != nil {
			return err
		}
		var produced kgo.FirstErrPromise
		fanOut(m, fetches, func(r *kgo.Record) { s.Produce(finish, r, produced.Promise()) })
		committed, err := s.End(finish, kgo.TryCommit)
		if err := errors.Join(err, produced.Err()); err != nil {
			return err
		}
		if committed {
			m.committed(fetches.NumRecords())
		}
	}
}

// fanOut processes the records with a goroutine per key. A failed call is retried without a backoff,
// which is the best case for kgo.
func fanOut(m *meter, fetches kgo.Fetches, produce func(*kgo.Record)) {
	byKey := make(map[string][]*kgo.Record)
	fetches.EachRecord(func(r *kgo.Record) { byKey[string(r.Key)] = append(byKey[string(r.Key)], r) })
	slots := make(chan struct{}, m.cfg.concurrency)
	var keys sync.WaitGroup
	for _, records := range byKey {
		keys.Go(func() {
			for len(records) > 0 {
				slots <- struct{}{}
				out, err := m.call(records[0])
				<-slots
				if err == nil {
					produce(out)
					records = records[1:]
				}
			}
		})
	}
	keys.Wait()
}
