package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/report"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// group is a share group whose members stay in it between runs.
type group struct {
	cfg      config
	name     string
	claimLog string // empty for plain acknowledgements
	workers  []*worker
}

// worker is a member with connections of its own, as a process would have.
type worker struct {
	nc       *netclient.Client
	session  *txnsession.Session
	producer *producer.Producer
	consumer *shareconsumer.Consumer
}

// result is the resource usage of one run.
type result struct {
	report.Usage
	transactions int64
}

func (g *group) start(ctx context.Context, t *topics, log kgo.Logger) error {
	if err := shareconsumer.SetGroupConfig(ctx, t.nc, g.name, map[string]string{"share.auto.offset.reset": "earliest"}); err != nil {
		return err
	}
	for range g.cfg.workers {
		if err := g.addWorker(ctx, t, log); err != nil {
			return err
		}
	}
	return nil
}

func (g *group) addWorker(ctx context.Context, t *topics, log kgo.Logger) (err error) {
	var w worker
	if w.nc, err = netclient.New(g.cfg.seeds, kgo.WithLogger(log)); err != nil {
		return err
	}
	if w.session, err = txnsession.New(w.nc, fmt.Sprint(g.name, "-", len(g.workers))); err != nil {
		return err
	}
	if w.producer, err = producer.New(w.session, kgo.DefaultProduceTopic(t.out), kgo.ProducerBatchCompression(kgo.NoCompression())); err != nil {
		return err
	}
	opts := []shareconsumer.Opt{shareconsumer.Topics(t.in), shareconsumer.MaxRecords(int32(g.cfg.txn))}
	if g.claimLog != "" {
		opts = append(opts, shareconsumer.ClaimLog(g.claimLog))
	}
	if w.consumer, err = shareconsumer.New(w.nc, g.name, opts...); err != nil {
		return err
	}
	g.workers = append(g.workers, &w)
	if err := w.session.Initialize(ctx); err != nil {
		return err
	}
	// The first Poll joins the group. The input is still empty.
	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	if _, err := w.consumer.Poll(ctx, 1); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

var errCopied = errors.New("all records are copied")

// copyInput runs the workers until they have copied the records of one run.
func (g *group) copyInput(ctx context.Context) (result, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	polling, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var records, transactions atomic.Int64
	var wg sync.WaitGroup
	run := report.Begin()
	for _, w := range g.workers {
		wg.Go(func() {
			for polling.Err() == nil {
				batch, err := w.consumer.Poll(polling, g.cfg.txn)
				if err == nil && len(batch.Records) > 0 {
					transactions.Add(1)
					err = g.transact(ctx, w, batch.Records)
				}
				if err != nil {
					stop(err)
				} else if records.Add(int64(len(batch.Records))) >= int64(g.cfg.n) {
					stop(errCopied)
				}
			}
		})
	}
	wg.Wait()
	if err := context.Cause(polling); !errors.Is(err, errCopied) {
		return result{}, fmt.Errorf("after %d of %d records: %w", records.Load(), g.cfg.n, err)
	}
	return result{run.Usage(), transactions.Load()}, nil
}

// transact copies records in one transaction. In both groups the acknowledgements are sent with the
// next fetch.
func (g *group) transact(ctx context.Context, w *worker, records []*shareconsumer.Record) error {
	if err := w.session.Begin(ctx); err != nil {
		return err
	}
	if g.claimLog != "" {
		if err := w.consumer.AcknowledgeTransactionally(ctx, w.session, shareconsumer.Accept(records...)...); err != nil {
			return err
		}
	}
	for _, r := range records {
		w.producer.Produce(ctx, &kgo.Record{Value: r.Value}, nil)
	}
	if err := w.session.Commit(ctx); err != nil {
		return err
	}
	if g.claimLog == "" {
		w.consumer.MarkAcks(kgo.AckAccept, records...)
	}
	return nil
}

func (g *group) close(ctx context.Context) {
	for _, w := range g.workers {
		_ = errors.Join(w.consumer.Close(ctx), w.producer.Close(ctx), w.session.Close(ctx)) // the topics are deleted next
		w.nc.Close()
	}
}
