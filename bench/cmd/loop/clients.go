package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

var uncompressed = kgo.ProducerBatchCompression(kgo.NoCompression())

func runLoop(ctx context.Context, m *meter) error {
	cfg := m.cfg
	nc, err := netclient.New(cfg.seeds(), netclient.WithHooks(m))
	if err != nil {
		return err
	}
	defer nc.Close()
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup(m.group, []string{cfg.In}, m.consumerOpts()...),
		func(ctx context.Context, tx *txnloop.Tx, records []*kgo.Record) error {
			for _, r := range records {
				tx.Produce(ctx, &kgo.Record{Topic: cfg.Out, Value: r.Value}, nil)
			}
			return nil
		}, txnloop.Members(cfg.Members), txnloop.MaxRecords(cfg.Txn), txnloop.CommitEvery(0), txnloop.ProducerOpts(uncompressed))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func runSessions(ctx context.Context, m *meter) error {
	sessions, ctx := errgroup.WithContext(ctx)
	for i := range m.cfg.Members {
		sessions.Go(func() error { return runSession(ctx, m, fmt.Sprint(m.group, "-", i)) })
	}
	return sessions.Wait()
}

func runSession(ctx context.Context, m *meter, id string) error {
	cfg := m.cfg
	s, err := kgo.NewGroupTransactSession(append(m.consumerOpts(),
		cfg.seeds(), uncompressed, kgo.ConsumerGroup(m.group), kgo.ConsumeTopics(cfg.In), kgo.TransactionalID(id))...)
	if err != nil {
		return err
	}
	defer s.Close()
	for finish := context.WithoutCancel(ctx); ; {
		fetches := s.PollRecords(ctx, cfg.Txn)
		if ctx.Err() != nil {
			return nil
		}
		if err := errors.Join(fetches.Err(), s.Begin()); err != nil {
			return err
		}
		fetches.EachRecord(func(r *kgo.Record) { s.Produce(finish, &kgo.Record{Topic: cfg.Out, Value: r.Value}, nil) })
		committed, err := s.End(finish, kgo.TryCommit)
		if err != nil {
			return err
		}
		if committed {
			m.committed(fetches.NumRecords())
		}
	}
}
