package main

import (
	"context"
	"errors"
	"io"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

// progress counts the faults, and the commits that the workers have seen. Those only time the faults.
type progress struct{ lines, failed, killed atomic.Int64 }

func (p *progress) OnLoopCommit(c txnloop.Commit) { p.lines.Add(int64(c.Records)) }

// work runs the workers until the output has counts for that many words.
func (a *app) work(ctx context.Context, words int) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	workers, ctx := errgroup.WithContext(ctx)
	for number := range a.cfg.workers {
		workers.Go(func() error { return a.runWithFaults(ctx, workers, number) })
	}
	workers.Go(func() (err error) {
		if a.transactions, err = a.awaitOutput(ctx, words); err == nil {
			stop()
		}
		return err
	})
	return workers.Wait()
}

// onWritten is a hook for each record that a broker has acknowledged. The commit comes later.
type onWritten func(*kgo.Record)

func (f onWritten) OnProduceRecordUnbuffered(r *kgo.Record, err error) {
	if err == nil {
		f(r)
	}
}

var errKilled = errors.New("the worker was killed")

// runWithFaults runs a worker. After a quarter of the lines, one worker's batch fails. After
// half of them, one worker is killed and then restarted, as a process manager would do.
func (a *app) runWithFaults(ctx context.Context, workers *errgroup.Group, number int) error {
	p := &a.progress
	life, end := context.WithCancelCause(ctx)
	defer end(nil)
	var plug examplekit.Plug
	var nc *netclient.Client
	kill := onWritten(func(r *kgo.Record) {
		if !a.cfg.kill || r.Topic != a.out || p.lines.Load() < a.lines/2 || !p.killed.CompareAndSwap(0, 1) {
			return
		}
		plug.Pull() // from here on the worker sends nothing, not even an abort
		end(errKilled)
		a.logf("worker %d  killed in the middle of a transaction: counts written, neither committed nor aborted", number)
		a.logf("waiting   %s", a.whoAborts())
		workers.Go(func() error {
			nc.Close()
			return a.runWithFaults(ctx, workers, number)
		})
	})
	quiet := kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelError, nil)) // the example reports its own faults
	nc, err := netclient.New(append(a.cluster.Opts(), plug.Dialer(), quiet, netclient.WithHooks(p, kill))...)
	if err != nil {
		return err
	}
	defer nc.Close()
	err = a.runWorker(life, nc, number, func(ctx context.Context, tx *txnloop.Tx, lines []*kgo.Record) error {
		err := a.countWords(ctx, tx, lines)
		if a.cfg.fail && p.lines.Load() >= a.lines/4 && p.failed.CompareAndSwap(0, 1) {
			a.logf("worker %d  fails after counting %d lines: the counts are dropped, and the lines are retried", number, len(lines))
			return errors.New("a deliberate failure")
		}
		return err
	})
	if errors.Is(context.Cause(life), errKilled) {
		return nil
	}
	return err
}

// whoAborts describes what will abort the killed worker's transaction, which blocks readers.
func (a *app) whoAborts() string {
	switch {
	case !a.shared:
		return "for the next owner of its partitions to abort that transaction"
	case a.cfg.brokers == "":
		return "for the group's session timeout, 1 s here; then another worker aborts that transaction"
	}
	return "for that transaction to time out: 11 to 21 s on a stock broker, which keeps a dead member for 45 s"
}
