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

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/publisher"
)

// publishRun is one run of a publisher. The publisher's prefix is the topic's name, so the faults of the embedded
// run find the coordinators of its IDs.
type publishRun struct {
	*run

	keys [partitions][]byte // a key for each partition
	pub  *publisher.Publisher

	callsMu sync.Mutex
	calls   []*publication // in the order in which they have returned
}

// newPublishRun creates the topic of a run.
func newPublishRun(ctx context.Context, c *kafkatest.Cluster, cfg Config) (*publishRun, error) {
	r := &publishRun{run: &run{cfg: cfg.withDefaults(), c: c, topic: fmt.Sprintf("publish-%x", rand.Uint64())}}
	partitioner := kgo.StickyKeyPartitioner(nil).ForTopic(r.topic)
	for i, found := 0, 0; found < partitions; i++ {
		key := fmt.Append(nil, "key-", i)
		partition := partitioner.Partition(&kgo.Record{Key: key}, partitions)
		if r.keys[partition] == nil {
			r.keys[partition] = key
			found++
		}
	}
	return r, c.CreateTopic(ctx, r.topic, partitions)
}

// workload makes calls with ctx while until is live, and returns when they have returned.
type workload func(ctx, until context.Context)

// execute runs load on a new publisher for as long as disturb takes, closes the publisher, and verifies the records.
func (r *publishRun) execute(ctx context.Context, load workload, disturb func(context.Context) error, opts ...kgo.Opt) error {
	nc, err := netclient.New(append(opts, kgo.SeedBrokers(r.c.Seeds()...), kgo.WithLogger(warningLogger(r.cfg.Log)))...)
	if err != nil {
		return err
	}
	defer nc.Close()
	r.pub, err = publisher.New(nc, r.topic)
	if err != nil {
		return err
	}
	err = r.pub.Initialize(ctx)
	if err == nil {
		err = runDuring(ctx, load, disturb)
	}
	closeErr := r.pub.Close(ctx)
	if err == nil {
		err = r.verifyCalls(ctx)
	}
	return errors.Join(err, closeErr)
}

// runDuring runs load until disturb returns, and waits for the remaining calls.
func runDuring(ctx context.Context, load workload, disturb func(context.Context) error) error {
	working, cancelWork := context.WithCancelCause(ctx)
	defer cancelWork(nil)
	until, stop := context.WithCancel(working)
	var loading sync.WaitGroup
	loading.Go(func() { load(working, until) })
	if err := disturb(working); err != nil {
		cancelWork(err)
	}
	stop()
	overdue := time.AfterFunc(grace, func() {
		cancelWork(fmt.Errorf("some calls have not returned %v after all nodes came back up", grace))
	})
	defer overdue.Stop()
	loading.Wait()
	return context.Cause(working)
}

// publish makes the call c, and records its result. A timeout of 0 means none.
func (r *publishRun) publish(ctx context.Context, c *publication, timeout time.Duration) {
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, c.due.Add(timeout))
		defer cancel()
	}
	records := make([]*kgo.Record, len(c.partitions))
	for i, partition := range c.partitions {
		records[i] = &kgo.Record{Topic: r.topic, Key: r.keys[partition], Value: []byte(c.value(i))}
	}
	c.err = r.pub.Publish(ctx, records...)
	c.took = time.Since(c.due)
	for _, record := range records {
		c.reported = append(c.reported, position{record.Partition, record.Offset})
		clear(record.Value) // if the publisher still uses this memory, the reader finds a value that nobody published
	}
	r.callsMu.Lock()
	defer r.callsMu.Unlock()
	r.calls = append(r.calls, c)
}

// verifyCalls reads the topic with kgo, and compares it with the results of the calls.
func (r *publishRun) verifyCalls(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	r.cfg.Log("the publisher is closed; reading the topic")
	if err := readback.AwaitEnded(ctx, r.c.Opts(), r.topic); err != nil {
		return fmt.Errorf("waiting for all transactions to end: %w", err)
	}
	records, err := readback.Visible(ctx, r.c.Opts(), r.topic)
	if err != nil {
		return err
	}
	r.report.Visible = len(records)
	violations := comparePublications(r.calls, records)
	r.report.Violated = len(violations)
	if len(violations) > 0 {
		const enough = 50
		first := violations[:min(len(violations), enough)]
		return fmt.Errorf("%w:\n%s", ErrViolated, strings.Join(first, "\n"))
	}
	if len(records) == 0 {
		return errors.New("the run proves nothing: no call was committed")
	}
	return nil
}

func (r *publishRun) summary() PublishReport {
	return PublishReport{
		Seed:     r.cfg.Seed,
		Freezes:  r.report.Freezes,
		Kills:    r.report.Kills,
		Cuts:     r.report.ShortCuts + r.report.LongCuts,
		Faults:   r.report.Faults,
		All:      statsOf(r.calls, func(*publication) bool { return true }),
		Visible:  r.report.Visible,
		Violated: r.report.Violated,
	}
}

// warningLogger passes a client's warnings to [Config.Log].
type warningLogger func(format string, args ...any)

func (warningLogger) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (l warningLogger) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	if level <= l.Level() {
		l("%v: %s %v", level, msg, keyvals)
	}
}
