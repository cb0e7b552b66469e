package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// crashingTask is the task of a worker that is killed in the middle of a transaction,
// when it has copied more than dieAfter orders.
type crashingTask struct {
	task
	sharesink.TaskContext
	dieAfter int
	copied   int
	written  int
	pending  sync.WaitGroup // records that no broker has acknowledged yet
	die      func()
}

// Start routes the task's output through m.Produce.
func (m *crashingTask) Start(ctx context.Context, tc sharesink.TaskContext) error {
	m.TaskContext = tc
	return m.task.Start(ctx, m)
}

// Produce counts the records.
func (m *crashingTask) Produce(ctx context.Context, r *kgo.Record, _ func(*kgo.Record, error)) {
	m.written++
	m.pending.Add(1)
	m.TaskContext.Produce(ctx, r, func(*kgo.Record, error) { m.pending.Done() })
}

// Put kills the worker once all that it wrote is in the topic.
func (m *crashingTask) Put(ctx context.Context, rs []*shareconsumer.Record) error {
	err := m.task.Put(ctx, rs)
	if m.copied += len(rs); m.copied > m.dieAfter {
		m.pending.Wait()
		m.die()
	}
	return err
}

// commits counts the orders that a worker has committed.
type commits struct{ atomic.Int64 }

func (c *commits) OnSinkCommit(done sharesink.Commit) { c.Add(int64(done.Accepted)) }

// workAndDie runs a worker that is killed. It returns how many orders the worker wrote and did not
// see committed. The broker may have committed some of them before the kill cut off its response.
func (m *mirror) workAndDie(ctx context.Context, cfg sharesink.Config, dieAfter int, brokers []kgo.Opt) (lost int, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		plug      examplekit.Plug
		committed commits
		log       workerLog
		killed    bool
	)
	nc, err := netclient.New(append(brokers, plug.Dialer(), kgo.WithLogger(&log), netclient.WithHooks(&committed))...)
	if err != nil {
		return 0, err
	}
	defer nc.Close()
	err = work(ctx, nc, cfg, func() sharesink.Task {
		t := &crashingTask{task: task{output: m.output}, dieAfter: dieAfter}
		t.die = func() {
			log.killed.Store(true)
			plug.Pull() // from here on the worker sends nothing, not even an abort
			nc.Close()
			killed, lost = true, t.written-int(committed.Load())
			cancel()
		}
		return t
	})
	if killed {
		return lost, nil // whatever error a killed worker returns
	}
	return 0, fmt.Errorf("the worker exited before it was killed: %w", err)
}
