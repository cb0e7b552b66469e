package sharesink_test

import (
	"context"
	"errors"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// task calls functions, which may be nil, and notes which records it has taken.
type task struct {
	put   func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error
	start func(context.Context) error
	stop  func(context.Context) error
	tc    sharesink.TaskContext

	mu      sync.Mutex
	taken   map[string]int // by value, after a Put that returned nil
	stopped int
}

func (t *task) Start(ctx context.Context, tc sharesink.TaskContext) error {
	t.tc = tc
	if t.start != nil {
		return t.start(ctx)
	}
	return nil
}

func (t *task) Put(ctx context.Context, rs []*shareconsumer.Record) error {
	if t.put != nil {
		if err := t.put(ctx, t.tc, rs); err != nil {
			return err
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.taken == nil {
		t.taken = make(map[string]int)
	}
	for _, r := range rs {
		t.taken[string(r.Value)]++
	}
	return nil
}

func (t *task) Stop(ctx context.Context) error {
	t.mu.Lock()
	t.stopped++
	t.mu.Unlock()
	if t.stop != nil {
		return t.stop(ctx)
	}
	return nil
}

func (t *task) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.taken)
}

// only returns a newTask for a worker with one task.
func only(t sharesink.Task) func() sharesink.Task { return func() sharesink.Task { return t } }

// bufferingTask is a task that keeps what Put is given until Flush.
type bufferingTask struct {
	*task

	flush func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error
	buf   []*shareconsumer.Record
}

func (b *bufferingTask) Put(ctx context.Context, rs []*shareconsumer.Record) error {
	b.buf = append(b.buf, rs...)
	return b.task.Put(ctx, rs)
}

func (b *bufferingTask) Flush(ctx context.Context) error {
	buf := b.buf
	b.buf = nil
	if b.flush == nil {
		return nil
	}
	return b.flush(ctx, b.tc, buf)
}

// mirror writes each record to the output topic.
func (k *kit) mirror(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
	for _, r := range rs {
		tc.Produce(ctx, &kgo.Record{Topic: k.out, Key: r.Key, Value: append([]byte("out "), r.Value...)}, nil)
	}
	return nil
}

// mirrorBut returns a Put that mirrors records, and returns an error for the bad ones.
func (k *kit) mirrorBut(bad func(value string) bool) func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error {
	return func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
		errs := make(sharesink.RecordErrors)
		for _, r := range rs {
			if bad(string(r.Value)) {
				errs[r] = errors.New("bad value")
				continue
			}
			if err := k.mirror(ctx, tc, []*shareconsumer.Record{r}); err != nil {
				return err
			}
		}
		return errs
	}
}

// refuseAll returns a task whose Put always fails.
func refuseAll(err error) *task {
	return &task{put: func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error { return err }}
}

var errDown = errors.New("the database is down")

// hooks notes what a worker reports.
type hooks struct {
	mu       sync.Mutex
	commits  []sharesink.Commit
	failures []sharesink.Failure
}

func (h *hooks) OnSinkCommit(c sharesink.Commit) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.commits = append(h.commits, c)
}

func (h *hooks) OnSinkFailure(f sharesink.Failure) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.failures = append(h.failures, f)
}

// sum adds up the commits.
func (h *hooks) sum() (accepted, rejected, letters int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.commits {
		accepted, rejected, letters = accepted+c.Accepted, rejected+c.Rejected, letters+c.DeadLettered
	}
	return accepted, rejected, letters
}

// all returns all failures.
func (h *hooks) all() []sharesink.Failure {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append([]sharesink.Failure(nil), h.failures...)
}

// of returns the failures of an operation.
func (h *hooks) of(op string) []sharesink.Failure {
	h.mu.Lock()
	defer h.mu.Unlock()
	var fs []sharesink.Failure
	for _, f := range h.failures {
		if f.Op == op {
			fs = append(fs, f)
		}
	}
	return fs
}

// sinkOf sets up the group "invoices", and returns a service that runs a task on it.
func sinkOf(e *bubble.Env, cfg sharesink.Config, t sharesink.Task) bubble.Service {
	cfg.Group, cfg.Topics = "invoices", []string{"orders"}
	e.SetUpShareGroup(cfg.Group)
	return func(ctx context.Context, nc *netclient.Client) error {
		worker, err := sharesink.New(nc, cfg, only(t))
		if err != nil {
			return err
		}
		return worker.Run(ctx)
	}
}

func exactlyOnceSink() sharesink.Config {
	return sharesink.Config{Mode: sharesink.ExactlyOnce, TransactionalIDPrefix: "invoices-host1"}
}

func produceInvoices(ctx context.Context, tc sharesink.TaskContext, orders ...*shareconsumer.Record) {
	for _, order := range orders {
		tc.Produce(ctx, &kgo.Record{Topic: "invoices", Value: order.Value}, nil)
	}
}
