package torture

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
)

// Config configures a run. Zero values mean the defaults.
type Config struct {
	// Duration is the time until the last transaction begins; 3 minutes. It is longer if
	// there were fewer Freezes or Kills until then, or if a node does not serve yet.
	Duration time.Duration
	Freezes  int           // the least number of freezes; 0
	Kills    int           // the least number of kills; 0
	Rest     time.Duration // while all nodes run, until the next one is frozen or killed; 3 s
	// FaultEvery is the time from one fault of the network to the next; 200 ms.
	// Less than 0: none.
	FaultEvery time.Duration
	Sessions   int // 12
	// Pace is the least time from one transaction of a session to the next,
	// which bounds the memory of a long run; 50 ms.
	Pace time.Duration
	Seed uint64 // of everything that is chosen at random; 0 takes one from the clock
	// Log, if set, gets a line for each freeze, kill and finding. It may be
	// called by several goroutines at once.
	Log func(format string, args ...any)
}

func (c Config) withDefaults() Config {
	if c.Duration <= 0 {
		c.Duration = 3 * time.Minute
	}
	if c.Rest <= 0 {
		c.Rest = 3 * time.Second
	}
	if c.FaultEvery == 0 {
		c.FaultEvery = 200 * time.Millisecond
	}
	if c.Sessions <= 0 {
		c.Sessions = 12
	}
	if c.Pace <= 0 {
		c.Pace = 50 * time.Millisecond
	}
	if c.Seed == 0 {
		c.Seed = uint64(time.Now().UnixNano())
	}
	if c.Log == nil {
		c.Log = func(string, ...any) {}
	}
	return c
}

const (
	partitions = 6
	// grace is how long after the last node serves again all outcomes must be known.
	grace = 2 * time.Minute
)

// run is one run of the torture.
type run struct {
	cfg   Config
	c     *kafkatest.Cluster
	net   *faultnet.Net // between the sessions and the cluster
	topic string        // and prefix of the sessions' ids and groups

	mu     sync.Mutex
	report Report
	nodes  []moment // what was done to them
}

// id returns the transactional id of a worker's sessions.
func (r *run) id(session int) string { return fmt.Sprintf("%s-%d", r.topic, session) }

// Run runs sessions on c while it freezes and kills the nodes. The error wraps ErrViolated if
// a session has reported what is not true; another error says why the run could not be
// finished. The report is valid in both cases. ctx ends the run early.
func Run(ctx context.Context, c *kafkatest.Cluster, cfg Config) (Report, error) {
	cfg = cfg.withDefaults()
	r := &run{cfg: cfg, c: c, net: faultnet.New(), report: Report{Seed: cfg.Seed, Duration: cfg.Duration}}
	r.topic = fmt.Sprintf("torture-%x", rand.Uint64())
	if err := c.CreateTopic(ctx, r.topic, partitions); err != nil {
		return r.report, err
	}
	defer r.net.Close()
	// The sessions share one client, and the committers another one.
	shared, err := netclient.New(kgo.SeedBrokers(c.Seeds()...), kgo.Dialer(r.net.Dial))
	if err != nil {
		return r.report, err
	}
	defer shared.Close()
	elsewhere, err := netclient.New(kgo.SeedBrokers(c.Seeds()...), kgo.Dialer(r.net.Dial))
	if err != nil {
		return r.report, err
	}
	defer elsewhere.Close()

	working, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	until, stop := context.WithCancel(working)
	defer stop()
	workers := make([]*worker, cfg.Sessions)
	var work errgroup.Group
	for i := range workers {
		w := newWorker(r, i, shared, elsewhere)
		workers[i] = w
		work.Go(func() error { return w.run(working, until) })
	}
	work.Go(func() error {
		defer stop()
		defer time.AfterFunc(grace, func() {
			giveUp(fmt.Errorf("some outcomes are still unknown %v after all nodes serve again", grace))
		})
		return r.disturb(working)
	})
	if cfg.FaultEvery > 0 {
		work.Go(func() error { return r.network(until) })
	}
	err = work.Wait()
	if err == nil {
		err = r.judge(ctx, workers)
	}
	if r.report.Violated > 0 {
		err = errors.Join(fmt.Errorf("%w:\n%s", ErrViolated, strings.Join(r.report.Violations, "\n")), err)
	}
	return r.report, err
}

// ErrViolated means that a session has reported what is not true.
var ErrViolated = errors.New("sessions have reported what is not true")

func (r *run) count(change func(*Report)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.report)
}
