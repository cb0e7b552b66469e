package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	// jvmWarmUp is how long Java runs a row before it is measured.
	jvmWarmUp = 8 * time.Second
)

// runner measures rows on one Kafka.
type runner struct {
	*comparison
	brokers []string
	jvm     *process // serves all rows, to stay warm
}

// trial is a row while it is measured.
type trial struct {
	row
	topic   *topic.Topic
	workers []*process // for each side; nil if none runs, and for Java
	jobs    int        // done so far
	records int        // that the workers say they have committed
}

// measure warms up the sides of a row, runs its rounds, and checks its topic.
func (r *runner) measure(ctx context.Context, row row, rounds int) (_ result.Row, err error) {
	t := &trial{row: row, workers: make([]*process, len(row.sides))}
	createCtx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if t.topic, err = topic.Create(createCtx, r.brokers, row.partitions); err != nil {
		return result.Row{}, err
	}
	defer func() {
		t.stopWorkers()
		err = errors.Join(err, t.topic.Delete(ctx))
	}()

	measured := result.Row{Name: row.name, Title: row.title, Metric: row.metric}
	for i, s := range row.sides {
		measured.Sides = append(measured.Sides, result.Side{Name: s.name})
		if err := r.warmUp(ctx, t, i); err != nil {
			return result.Row{}, fmt.Errorf("warm up %s: %w", s.name, err)
		}
	}
	for round := range rounds {
		for _, i := range order(len(row.sides), round) {
			sample, err := r.runJob(ctx, t, i, r.profileFile(row, i, round))
			if err != nil {
				return result.Row{}, fmt.Errorf("%s: %w", row.sides[i].name, err)
			}
			measured.Sides[i].Samples = append(measured.Sides[i].Samples, sample)
		}
	}

	checkCtx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := t.topic.Check(checkCtx, t.records, row.job.Size); err != nil {
		return result.Row{}, fmt.Errorf("check the topic: %w", err)
	}
	return measured, nil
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
	if r.cfg.profile == "" || row.sides[side].program != ktxnWorker {
		return ""
	}
	return filepath.Join(r.cfg.profile, fmt.Sprintf("%s.%d.prof", strings.ReplaceAll(row.name, "/", "-"), round+1))
}

func (r *runner) warmUp(ctx context.Context, t *trial, side int) error {
	if t.freshProcess {
		return nil
	}
	for began := time.Now(); ; {
		_, err := r.runJob(ctx, t, side, "")
		if err != nil || t.sides[side].program != javaWorker || time.Since(began) > jvmWarmUp {
			return err
		}
	}
}

// runJob measures one side once. It waits for the markers, which the broker would
// otherwise write while the next side is measured.
func (r *runner) runJob(ctx context.Context, t *trial, side int, profile string) (worker.Sample, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	s, job := t.sides[side], t.job
	job.Brokers, job.Topic, job.Payload, job.Profile = r.brokers, t.topic.Name, r.payloadFile(), profile
	job.Prefix = fmt.Sprintf("%s-%d", t.topic.Name, side)
	job.IDs, job.Backoff, job.InFlight = cmp.Or(s.ids, job.IDs), s.backoff, s.inFlight
	t.jobs++
	if job.Kind == worker.Commit {
		// The IDs are new each time, so that no client remembers their coordinators.
		job.Prepared = filepath.Join(r.tmp, "prepared")
		if err := prepare(ctx, job, fmt.Sprintf("%s-%d", job.Prefix, t.jobs)); err != nil {
			return worker.Sample{}, fmt.Errorf("prepare transactions: %w", err)
		}
	}

	p, err := r.worker(t, side)
	if err != nil {
		return worker.Sample{}, err
	}
	sample, err := p.do(ctx, job)
	if err != nil {
		return worker.Sample{}, err
	}
	if t.freshProcess {
		t.stopWorkers()
	}
	if s.program == librdkafkaWorker {
		sample.Allocs = 0 // Go does not count C allocations
	}
	t.records += sample.Records
	return sample, t.topic.AwaitMarkers(ctx)
}

// worker returns the process of a side, and starts it if none runs.
func (r *runner) worker(t *trial, side int) (_ *process, err error) {
	program, p := t.sides[side].program, &t.workers[side]
	if program == javaWorker {
		p = &r.jvm
	}
	if *p == nil {
		*p, err = startProcess(r.commands[program], fmt.Sprintf("GOGC=%d", t.gogc))
	}
	return *p, err
}

func (r *runner) stopJVM() {
	r.jvm.stop()
	r.jvm = nil
}

func (t *trial) stopWorkers() {
	for _, p := range t.workers {
		p.stop()
	}
	clear(t.workers)
}
