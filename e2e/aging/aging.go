package aging

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/wait"
)

// Config configures a run. Zero values mean the defaults.
type Config struct {
	// Duration is the time until the last restart or load begins; default 20 minutes. A run of less than two minutes
	// may fail because its topics have not aged.
	Duration time.Duration
	Seed     uint64 // random seed; 0 derives one from the clock
	// Log, if set, gets a line for each restart, load and violation. It may be called concurrently.
	Log func(format string, args ...any)
}

func (c Config) withDefaults() Config {
	if c.Duration <= 0 {
		c.Duration = 20 * time.Minute
	}
	if c.Seed == 0 {
		c.Seed = uint64(time.Now().UnixNano())
	}
	if c.Log == nil {
		c.Log = func(string, ...any) {}
	}
	return c
}

// ErrViolated means that a table or a view had wrong contents.
var ErrViolated = errors.New("tables or views had wrong contents")

// run is one aging run.
type run struct {
	cfg      Config
	cluster  *kafkatest.Cluster
	client   *kgo.Client // writes the tables' inputs
	admin    *kadm.Client
	deadline time.Time // when Duration is over
	streams  uint64    // how many random generators newRand has returned

	mu     sync.Mutex
	report Report
}

// Run runs tables and views on c, which must be newly started from [Spec]. The error wraps ErrViolated if one of them
// had wrong contents, and the error of a loop's or a view's Run if that has failed. Any other error means that the run
// could not finish, or that its topics have not aged. The report is valid in all cases. Canceling ctx stops the run early.
func Run(ctx context.Context, c *kafkatest.Cluster, cfg Config) (Report, error) {
	cfg = cfg.withDefaults()
	client, err := kgo.NewClient(append(c.Opts(), kgo.DisableClientMetrics())...)
	if err != nil {
		return Report{}, err
	}
	defer client.Close()
	r := &run{cfg: cfg, cluster: c, client: client, admin: kadm.NewClient(client), report: newReport(cfg)}
	began := time.Now()
	err = r.age(ctx)
	r.report.Elapsed = time.Since(began)
	if err == nil {
		err = r.report.checkAged()
	}
	if r.report.Violated > 0 {
		violations := fmt.Errorf("%w:\n%s", ErrViolated, strings.Join(r.report.Violations, "\n"))
		err = errors.Join(violations, err)
	}
	return r.report, err
}

// age creates the topics, and runs all workloads until they have finished or one has failed.
func (r *run) age(ctx context.Context) error {
	forever := r.newTable(foreverTable)
	monthly := r.newTable(monthTable)
	brief := r.newTable(secondsTable)
	customers := r.newCustomers()
	for _, setUp := range []func(context.Context) error{forever.setUp, monthly.setUp, brief.setUp, customers.setUp} {
		if err := setUp(ctx); err != nil {
			return err
		}
	}
	workloads := []func(context.Context) error{
		forever.run,
		monthly.run,
		brief.run,
		customers.run,
		r.newViewer(forever.changelog(), forever.history, unlimited).run,
		r.newViewer(monthly.changelog(), monthly.history, unlimited).run,
		r.newViewer(customersTopic, customers.history, unlimited).run,
		r.newViewer(customersTopic, customers.history, slowLink).run,
		r.watchCleanings(forever.changelog(), monthly.changelog(), customersTopic),
		r.watchRetention(brief.changelog()),
	}
	r.deadline = time.Now().Add(r.cfg.Duration)
	running, ctx := errgroup.WithContext(ctx)
	for _, workload := range workloads {
		running.Go(func() error { return workload(ctx) })
	}
	return running.Wait()
}

func (r *run) isOver() bool { return time.Now().After(r.deadline) }

// newRand returns a generator for one goroutine. Call it only before the workloads start.
func (r *run) newRand() *rand.Rand {
	r.streams++
	return rand.New(rand.NewPCG(r.cfg.Seed, r.streams))
}

// repeat calls step, with a pause before each call, until the run is over or step fails.
func (r *run) repeat(ctx context.Context, interval time.Duration, step func(context.Context) error) error {
	for !r.isOver() {
		if err := wait.SleepUnlessClosed(ctx, interval, nil); err != nil {
			return err
		}
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) count(change func(*Report)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.report)
}

// violatef records wrong contents. The run continues, since it may find others.
func (r *run) violatef(format string, args ...any) {
	const listed = 10
	violation := fmt.Sprintf(format, args...)
	r.cfg.Log("VIOLATION: %s", violation)
	r.count(func(report *Report) {
		report.Violated++
		if report.Violated <= listed {
			report.Violations = append(report.Violations, violation)
		}
	})
}
