package torture

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/wait"
)

// OutageConfig configures [PublishInOutage]. Only Seed and Log have defaults, which are those of [Config].
type OutageConfig struct {
	Sickness  Sickness
	Duration  time.Duration // from when the metadata shows the sickness until the restart begins
	Margin    time.Duration // how long calls arrive before the outage, and after the recovery
	Rate      int           // calls a second, however long they take
	SickShare float64       // the fraction of the calls that have a record for the sick partition
	Timeout   time.Duration // of each call; 0 means none
	Seed      uint64
	Log       func(format string, args ...any)
}

// onset is how long Kafka itself can delay other partitions after a follower has died. A marker that the leader
// appends before the ISR shrinks blocks its coordinator's other markers for that leader for 30 s.
const onset = 40 * time.Second

// outageRun is one run of [PublishInOutage].
type outageRun struct {
	*publishRun

	outage OutageConfig
	layout *layout

	beganAt     time.Time
	restartedAt time.Time
	recoveredAt time.Time
}

// PublishInOutage publishes calls of two keyed records at a fixed rate, while one partition becomes sick and
// recovers. c must be started from [Spec], with Kafka 4.0 or later, and keeps only two replicas of its topics.
// The error is as for [Run]: slow calls show only in the report.
func PublishInOutage(ctx context.Context, c *kafkatest.Cluster, cfg OutageConfig) (OutageReport, error) {
	base, err := newPublishRun(ctx, c, Config{Seed: cfg.Seed, Log: cfg.Log})
	if err != nil {
		return OutageReport{}, err
	}
	admin, err := kgo.NewClient(append(c.Opts(), kgo.DisableClientMetrics())...)
	if err != nil {
		return OutageReport{}, err
	}
	defer admin.Close()
	r := &outageRun{publishRun: base, outage: cfg}
	r.layout, err = isolatePartition(ctx, admin, r.topic, cfg.Sickness)
	if err != nil {
		return OutageReport{}, err
	}
	if cfg.Sickness == RaisedMinISR {
		if err := r.killVictim(ctx); err != nil {
			return OutageReport{}, err
		}
	}
	err = r.execute(ctx, r.arrive, r.causeOutage)
	return r.phases(), err
}

// arrive starts each call in a goroutine of its own when it is due, while until is live.
func (r *outageRun) arrive(ctx, until context.Context) {
	rng := rand.New(rand.NewPCG(r.cfg.Seed, 1))
	healthyPartition := func() int32 { return rng.Int32N(sickPartition) }
	var running sync.WaitGroup
	due := time.Now()
	for caller := 0; wait.Sleep(until, time.Until(due)); caller++ {
		c := &publication{caller: caller, due: due, partitions: []int32{healthyPartition(), healthyPartition()}}
		if rng.Float64() < r.outage.SickShare {
			c.partitions[rng.IntN(len(c.partitions))] = sickPartition
		}
		running.Go(func() { r.publish(ctx, c, r.outage.Timeout) })
		due = due.Add(time.Second / time.Duration(r.outage.Rate))
	}
	running.Wait()
}

// killVictim kills the node that only the sick partition needs, and waits until the metadata shows that.
func (r *outageRun) killVictim(ctx context.Context) error {
	r.happenedf("node %d is killed", r.layout.victim)
	if err := r.c.Kill(int(r.layout.victim)); err != nil {
		return err
	}
	r.count(func(p *Report) { p.Kills++ })
	return retry(ctx, r.layout.checkOutage)
}

func (r *outageRun) makeSick(ctx context.Context) error {
	if r.outage.Sickness == RaisedMinISR {
		return r.layout.setMinISR(ctx, "2")
	}
	return r.killVictim(ctx)
}

// causeOutage makes the partition sick, and restarts the killed node later.
func (r *outageRun) causeOutage(ctx context.Context) error {
	node := int(r.layout.victim)
	if err := wait.SleepUnlessClosed(ctx, r.outage.Margin, nil); err != nil {
		return err
	}
	r.beganAt = time.Now()
	if err := r.makeSick(ctx); err != nil {
		return err
	}
	r.happenedf("partition %d is %s", sickPartition, r.outage.Sickness)
	if err := wait.SleepUnlessClosed(ctx, r.outage.Duration, nil); err != nil {
		return err
	}
	layoutErr := r.layout.checkOutage(ctx)
	r.happenedf("node %d starts again", node)
	r.restartedAt = time.Now()
	if err := r.c.Restart(ctx, node); err != nil {
		return err
	}
	r.happenedf("node %d is back up", node)
	r.recoveredAt = time.Now()
	return errors.Join(layoutErr, wait.SleepUnlessClosed(ctx, r.outage.Margin, nil))
}

func (r *outageRun) phases() OutageReport {
	isSick := func(c *publication) bool { return slices.Contains(c.partitions, sickPartition) }
	isSince := func(c *publication, event time.Time) bool { return !event.IsZero() && c.due.After(event) }
	isInOutage := func(c *publication) bool { return isSince(c, r.beganAt) && !isSince(c, r.restartedAt) }
	isHealthy := func(c *publication) bool { return isInOutage(c) && !isSick(c) }
	var lastMiss time.Duration
	for _, c := range r.calls {
		if isHealthy(c) && !c.isTimely() {
			lastMiss = max(lastMiss, c.due.Sub(r.beganAt))
		}
	}
	return OutageReport{
		PublishReport: r.summary(),
		Before:        statsOf(r.calls, func(c *publication) bool { return !isSince(c, r.beganAt) }),
		Healthy:       statsOf(r.calls, isHealthy),
		Sick:          statsOf(r.calls, func(c *publication) bool { return isInOutage(c) && isSick(c) }),
		Recovering:    statsOf(r.calls, func(c *publication) bool { return isSince(c, r.restartedAt) && !isSick(c) }),
		Recovered:     statsOf(r.calls, func(c *publication) bool { return isSince(c, r.recoveredAt) && isSick(c) }),
		AfterOnset:    statsOf(r.calls, func(c *publication) bool { return isHealthy(c) && c.due.Sub(r.beganAt) > onset }),
		LastMiss:      lastMiss,
	}
}
