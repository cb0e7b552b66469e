package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/report"
	"github.com/ktxn/ktxn/txnloop"
)

// meter measures one run of a new group, from commit to commit. Joining and the first transactions
// are left out.
type meter struct {
	cfg   config
	group string
	stop  context.CancelFunc

	mu            sync.Mutex // guards what follows
	ready         map[*kgo.Client]bool
	commits, done int
	began         time.Time
	run           *report.Run
	result        sample
}

// sample is the result of one run.
type sample struct {
	Records, Transactions int
	Usage                 report.Usage
}

func inProcess(name string, run func(context.Context, *meter) error) side {
	return side{name, func(ctx context.Context, cfg config) (sample, error) { return measure(ctx, cfg, run) }}
}

func measure(ctx context.Context, cfg config, run func(context.Context, *meter) error) (sample, error) {
	runtime.GC()
	ctx, stop := context.WithTimeout(ctx, cfg.Window+time.Minute)
	defer stop()
	m := &meter{cfg: cfg, group: fmt.Sprint("bench-", time.Now().UnixNano()), stop: stop, ready: make(map[*kgo.Client]bool)}
	err := run(ctx, m)
	if err == nil && m.result.Usage.Wall == 0 {
		err = errors.New("the run has ended before it was measured")
	}
	return m.result, err
}

// consumerOpts are the same for both clients.
func (m *meter) consumerOpts() []kgo.Opt {
	return []kgo.Opt{
		kgo.Balancers(kgo.RangeBalancer()), kgo.HeartbeatInterval(200 * time.Millisecond), kgo.OnPartitionsAssigned(m.assigned),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(100 * time.Millisecond),
	}
}

// assigned pauses fetching until every member has its share of the partitions.
func (m *meter) assigned(_ context.Context, cl *kgo.Client, assigned map[string][]int32) {
	m.mu.Lock()
	defer m.mu.Unlock()
	cl.PauseFetchTopics(m.cfg.In)
	if len(assigned[m.cfg.In]) == partitions/m.cfg.Members {
		m.ready[cl] = true
	}
	if len(m.ready) == m.cfg.Members {
		for cl := range m.ready {
			cl.ResumeFetchTopics(m.cfg.In)
		}
	}
}

// OnLoopCommit counts a transaction of txnloop.
func (m *meter) OnLoopCommit(c txnloop.Commit) { m.committed(c.Records) }

func (m *meter) committed(records int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.commits++
	m.done += records
	switch {
	case m.commits == 3*m.cfg.Members:
		m.began, m.run = time.Now(), report.Begin()
	case m.run != nil:
		m.result.Records += records
		m.result.Transactions++
		if time.Since(m.began) > m.cfg.Window || m.done > m.cfg.N*3/4 { // before a member runs dry
			m.result.Usage, m.run = m.run.Usage(), nil
			m.stop()
		}
	}
}
