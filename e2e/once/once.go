package once

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// Config configures a run.
type Config struct {
	Duration time.Duration // in which the input arrives
	Records  int           // of the input
	// Loop, if set, has the workers run txnloop on that kind of group.
	Loop Group
	// KillNodeEvery is the time from the kill of one node to that of the next; 0: none is killed.
	KillNodeEvery time.Duration
	// NoClaimLog has the workers acknowledge after the commit, without claims. The run then
	// fails unless the output has duplicates.
	NoClaimLog bool
	Java       bool   // Java's console consumer counts the output too
	Seed       uint64 // of everything that is chosen at random; 0 takes one from the clock
	// Log, if set, gets a line for each fault, and for each error and warning of a worker. It may
	// be called by several goroutines at once.
	Log func(format string, args ...any)
}

// Validate returns an error if no run can have the configuration.
func (c Config) Validate() error {
	switch {
	case c.Duration <= 0 || c.Records <= 0:
		return errors.New("the duration and the number of records must be positive")
	case c.Loop != "" && c.Loop != Share && !c.Loop.isConsumerGroup():
		return fmt.Errorf("the loop's group is %q; it must be eager, cooperative, kip848 or share", c.Loop)
	case c.Loop != "" && c.NoClaimLog:
		return errors.New("the run without a claim log has no loops")
	}
	return nil
}

// run is one run of the proof.
type run struct {
	cfg     Config
	c       *kafkatest.Cluster
	cl      *kgo.Client // writes the input, and follows the committed output
	fail    context.CancelCauseFunc
	workers []*process // nil: not started; a fault that has taken a number may replace its process

	hadEachFault atomic.Bool  // of the first round of loopFaults
	nodesCalmAt  atomic.Int64 // when the last fault of a node ended, in Unix nanoseconds; the maximum during one

	mu     sync.Mutex
	report Report
	output *tally // what cl has read so far
}

// Run runs the proof on c, which must be a new cluster of a [Spec]. The error says what the report
// fails to show, or why the run could not be finished. ctx ends the run early.
func Run(ctx context.Context, c *kafkatest.Cluster, cfg Config) (Report, error) {
	if err := cfg.Validate(); err != nil {
		return Report{}, err
	}
	cfg.Seed = cmp.Or(cfg.Seed, uint64(time.Now().UnixNano()))
	if cfg.Log == nil {
		cfg.Log = func(string, ...any) {}
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	r := &run{cfg: cfg, c: c, fail: fail, report: newReport(cfg, c.Spec()), output: newTally(cfg), workers: make([]*process, cfg.workers())}
	if err := r.setUp(ctx); err != nil {
		return r.report, err
	}
	var err error
	r.cl, err = kgo.NewClient(append(c.Opts(), kgo.DisableClientMetrics(), kgo.MetadataMinAge(250*time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytes(32<<10),
		kgo.ConsumeTopics(cfg.outputTopics()...), kgo.FetchMaxWait(500*time.Millisecond), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	if err != nil {
		return r.report, err
	}
	defer r.cl.Close()

	if err := r.process(ctx); err != nil {
		return r.report, cmp.Or(context.Cause(ctx), err)
	}
	if err := r.countOutput(ctx); err != nil {
		return r.report, err
	}
	return r.report, r.report.check()
}

// process has the workers process the input under faults. No worker runs when it returns.
func (r *run) process(ctx context.Context) error {
	var watchers sync.WaitGroup
	defer watchers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watchers.Go(func() { r.followOutput(ctx) })
	if r.cfg.hasClaimLog() {
		watchers.Go(func() { r.countTrims(ctx) })
	}
	defer r.killWorkers()
	for n := range r.workers {
		if err := r.startWorker(n); err != nil {
			return err
		}
	}

	began := time.Now()
	work, working := errgroup.WithContext(ctx)
	input, inputEnded := context.WithCancel(working)
	defer inputEnded()
	work.Go(func() error {
		defer inputEnded()
		defer r.update(func(p *Report) { p.UnderFaults = r.output.distinct })
		return r.writeInput(working)
	})
	disturb := r.disturbWorkers
	if r.cfg.Loop != "" {
		disturb = r.disturbLoops
	}
	work.Go(func() error { return disturb(working, input) })
	if r.cfg.KillNodeEvery > 0 {
		work.Go(func() error { return r.disturbNodes(working, input) })
	}
	if err := work.Wait(); err != nil {
		return err
	}
	if err := r.awaitGroup(ctx); err != nil {
		return err
	}
	r.update(func(p *Report) { p.Took = time.Since(began) })
	return r.endWorkers(ctx)
}

func (r *run) update(change func(*Report)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.report)
}

func (r *run) add(f Figure, n int) { r.update(func(p *Report) { p.Figures[f] += n }) }

func (r *run) figure(f Figure) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.report.Figures[f]
}

// pause waits for d, and reports whether ctx has lasted that long.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// await reports whether a condition has come true within limit, and before ctx has ended.
func await(ctx context.Context, limit time.Duration, holds func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for !holds() {
		if !pause(ctx, 100*time.Millisecond) {
			return false
		}
	}
	return true
}
