package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"path/filepath"
	"strings"
	"time"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

const (
	// stepTimeout fails a row whose worker or broker hangs.
	stepTimeout = 3 * time.Minute
	// maxLoopWarmUp ends the warm-up of a JVM's loop on a machine that is too slow to finish it.
	maxLoopWarmUp = time.Minute
	defaultGOGC   = 100
)

// jvmWarmUp is how long a JVM runs a row before it is measured. Parallel Consumer's is new for each row.
var jvmWarmUp = map[program]time.Duration{javaWorker: 8 * time.Second, parallelWorker: 20 * time.Second}

// runner measures rows on one Kafka.
type runner struct {
	*comparison
	brokers  []string
	backlogs map[backlog]*topic.Topic // each is written when the first row needs it
}

func (c *comparison) newRunner(brokers []string) *runner {
	return &runner{comparison: c, brokers: brokers, backlogs: make(map[backlog]*topic.Topic)}
}

// sideError is the failure of a turn.
type sideError struct {
	error
	side int
}

// measure warms up the sides of a row, runs its rounds, and checks its topic.
func (r *runner) measure(ctx context.Context, row row, rounds int) (_ result.Row, err error) {
	t := newTrial(row)
	defer func() { err = errors.Join(err, r.stopJava(ctx, t), t.close(ctx)) }()
	if err := r.setUp(ctx, t, rounds); err != nil {
		return result.Row{}, err
	}

	measured := row.newResult()
	for i, s := range row.sides {
		if err := r.warmUp(ctx, t, i); err != nil {
			return result.Row{}, sideError{fmt.Errorf("warm up %s: %w", s.name, err), i}
		}
	}
	for round := range rounds {
		t.round = round
		for _, i := range order(len(row.sides), round) {
			sample, err := r.runJob(ctx, t, i, r.profileFile(row, i, round))
			if err != nil {
				return result.Row{}, sideError{fmt.Errorf("%s: %w", row.sides[i].name, err), i}
			}
			measured.Sides[i].Samples = append(measured.Sides[i].Samples, sample)
		}
	}
	return measured, t.check(ctx)
}

func (r row) newResult() result.Row {
	measured := result.Row{Name: r.name, Title: r.title, Metric: r.metric}
	for _, s := range r.sides {
		measured.Sides = append(measured.Sides, result.Side{Name: s.name, IsEarlier: s.program == earlierWorker})
	}
	return measured
}

// order returns the order of the sides in a round. Each side goes first in turn. Then the
// direction reverses, so that a side does not always follow the same other side.
func order(sides, round int) []int {
	step := 1
	if round/sides%2 == 1 {
		step = sides - 1
	}
	indexes := make([]int, sides)
	for i := range indexes {
		indexes[i] = (round + i*step) % sides
	}
	return indexes
}

func (r *runner) profileFile(row row, side, round int) string {
	if r.cfg.profile == "" || side != 0 {
		return ""
	}
	return filepath.Join(r.cfg.profile, fmt.Sprintf("%s.%d.prof", strings.ReplaceAll(row.name, "/", "-"), round+1))
}

// warmUp runs one turn of a side, or as many as a JVM needs to compile its code.
func (r *runner) warmUp(ctx context.Context, t *trial, side int) error {
	if t.freshProcess || t.job.Kind == worker.Transact { // each of its turns has a warm-up
		return nil
	}
	s := t.sides[side]
	if s.warmUpRecords > 0 && (t.job.Kind == worker.Copy || t.job.Kind == worker.Count) {
		return r.warmUpLoop(ctx, t, side)
	}
	if s.program == javaWorker && t.metric == result.CPU {
		return r.warmUpSteady(ctx, t, side)
	}
	for began := time.Now(); ; {
		_, err := r.runJob(ctx, t, side, "")
		if err != nil || time.Since(began) > jvmWarmUp[s.program] {
			return err
		}
	}
}

// warmUpLoop counts records instead of time, since a cold loop is many times slower than a warm one.
// Its turns are long, because joining a group compiles little.
func (r *runner) warmUpLoop(ctx context.Context, t *trial, side int) error {
	defer func(d time.Duration) { t.job.Duration = d }(t.job.Duration)
	t.job.Duration = 4 * time.Second
	s, began := t.sides[side], time.Now()
	for records := 0; records < s.warmUpRecords; {
		if time.Since(began) > maxLoopWarmUp {
			log.Printf("WARNING: %s may be cold: it has copied only %d of %d records", s.name, records, s.warmUpRecords)
			break
		}
		sample, err := r.runJob(ctx, t, side, "")
		if err != nil {
			return err
		}
		records += sample.Records
		log.Printf("warming up %s: %.0f records/s", s.name, float64(sample.Units)/sample.Wall.Seconds())
	}
	return nil
}

// runJob measures one side once. It waits for the markers, which the broker would
// otherwise write while the next side is measured.
func (r *runner) runJob(ctx context.Context, t *trial, side int, profile string) (worker.Sample, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	s, job := t.sides[side], r.jobOf(t, side)
	job.Profile = profile
	t.jobs++
	if job.Kind == worker.Commit {
		// The IDs are new each time, so that no client remembers their coordinators.
		job.Prepared = filepath.Join(r.tmp, "prepared")
		if err := prepare(ctx, job, fmt.Sprintf("%s-%d", job.Prefix, t.jobs)); err != nil {
			return worker.Sample{}, fmt.Errorf("prepare transactions: %w", err)
		}
	}
	if job.Markers > 0 && s.program != kgoWorker { // the plain reader has no table to check
		if err := writeEachKey(ctx, job); err != nil {
			return worker.Sample{}, fmt.Errorf("write the records that check the counts: %w", err)
		}
	}

	p, err := r.worker(t, side)
	if err != nil {
		return worker.Sample{}, err
	}
	if job.Kind == worker.Transact {
		return t.timeTransactions(ctx, p, job, side)
	}
	if job.Kind == worker.Publish {
		return t.writeOrders(ctx, p, job, side)
	}
	if job.Kind == worker.Count {
		return s.countAndCheck(ctx, p, job)
	}
	if job.Kind == worker.Drain {
		return s.drainAndCheck(ctx, p, job)
	}
	sample, err := p.do(ctx, job)
	if err != nil {
		return worker.Sample{}, err
	}
	if job.Kind == worker.Follow {
		if sample, err = t.follow(ctx, job, side, p); err != nil {
			_, cause := p.do(ctx, job) // fails if the loop has ended
			return worker.Sample{}, errors.Join(err, cause)
		}
	}
	if t.freshProcess {
		t.stopWorkers()
	}
	if s.program == librdkafkaWorker {
		sample.Allocs = 0 // Go does not count C allocations
	}
	t.records[side] += sample.Records
	return sample, t.topic.AwaitMarkers(ctx)
}

func (r *runner) jobOf(t *trial, side int) worker.Job {
	s, job := t.sides[side], t.job
	job.Brokers, job.Topic, job.Payload = r.brokers, t.topic.Name, r.payloadFile()
	job.Prefix = t.prefixOf(side)
	job.IDs, job.Backoff, job.InFlight, job.PastGaps = cmp.Or(s.ids, job.IDs), s.backoff, s.inFlight, s.pastGaps
	job.Raw, job.Stateless, job.CommitEvery = s.raw, s.stateless, s.commitEvery
	if job.Kind == worker.Restore {
		job.Topic, job.Group = t.changelog.Name, t.changelog.Name
	}
	if job.Kind == worker.Follow {
		job.Input = t.inputs[side]
	}
	if job.CountsWhileFollowing() || job.Shared {
		job.Group = job.Prefix
	}
	if s.untuned {
		job.BatchWait, job.FetchWait = 0, 0
	}
	if s.noCommitter {
		job.CommitterEvery = 0
	}
	if changelog := t.changelogs[side]; changelog != nil {
		job.Changelog = changelog.Name
		job.Group = strings.TrimSuffix(changelog.Name, s.program.changelogSuffix())
	}
	if t.claimLogs != nil && !s.noClaims {
		job.ClaimLog = t.claimLogs[side]
	}
	return job
}

// worker returns the process of a side, and starts it if none runs.
func (r *runner) worker(t *trial, side int) (_ *process, err error) {
	program, p := t.sides[side].program, &t.workers[side]
	if program == javaWorker {
		p = &r.jvm
	}
	if *p == nil {
		*p, err = startProcess(r.commands[program], fmt.Sprint("GOGC=", cmp.Or(t.sides[side].gogc, defaultGOGC)))
	}
	return *p, err
}

func (c *comparison) stopJVM() {
	c.jvm.stop()
	c.jvm = nil
}

// stopJava closes the clients that the JVM has for a row.
func (r *runner) stopJava(ctx context.Context, t *trial) error {
	if r.jvm == nil || !javaWorker.usedBy(t.row) || r.jvm.hasExited() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	_, err := r.jvm.do(ctx, worker.Job{Kind: worker.Stop})
	return err
}

func (r *runner) close(ctx context.Context) (err error) {
	for _, input := range r.backlogs {
		err = errors.Join(err, input.Delete(ctx))
	}
	return err
}
