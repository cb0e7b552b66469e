package main

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

const (
	busiestRate = 20_000 // records per second
	steadyTurn  = 2 * time.Second
	// jvmSteadyWarmUp is how long a JVM follows input at busiestRate. Its compiler's threads would otherwise count
	// as the loop's CPU time.
	jvmSteadyWarmUp = 15 * time.Second
)

var (
	untuned  = side{name: "ktxn at its defaults", program: ktxnWorker, untuned: true}
	kgoShare = side{name: "kgo, at least once", program: kgoWorker, noClaims: true}
)

// steadyRows measure what a loop costs that keeps up with its input.
func steadyRows() []row {
	atRate := func(rate int) row {
		return newSteadyRow(strconv.Itoa(rate), count(rate, "record")+"/s", worker.Job{Rate: rate}, kgoClients, streams)
	}
	with := func(name, what string, job worker.Job, peers ...side) row {
		job.Rate = latencyRate
		return newSteadyRow(name, count(job.Rate, "record")+"/s, "+what, job, peers...)
	}
	return []row{
		atRate(busiestRate), atRate(latencyRate), atRate(10),
		// In the ramp-up, the turn's new member joins the group and restores its table: see tableLatency.
		with("table", "a count per key", worker.Job{Keys: 1000, RampUp: 5 * time.Second}, streams, stateless),
		with("concurrency", "Concurrency(256), 20 ms handler", worker.Job{Concurrency: 256, Call: 20 * time.Millisecond}, kgoClients),
		with("share", "share group with a claim log", worker.Job{Shared: true}, kgoShare),
		with("batchwait", "BatchWait(50ms)", worker.Job{BatchWait: 50 * time.Millisecond}, untuned),
		with("batchwait300", "BatchWait(300ms)", worker.Job{BatchWait: 300 * time.Millisecond}, untuned),
		with("minbytes", "FetchMinBytes(256 KiB), FetchMaxWait(20ms)", worker.Job{FetchWait: 20 * time.Millisecond}, untuned),
	}
}

func newSteadyRow(name, title string, job worker.Job, peers ...side) row {
	job.Kind = worker.Follow
	job.NoLinger = true
	r := newLoopRow("steady/"+name, title, job, peers...)
	r.metric = result.CPU
	return r.lasting(steadyTurn)
}

// createShareGroups gives each side a share group that starts at the first record, and a claim log.
func (t *trial) createShareGroups(ctx context.Context) error {
	nc, err := netclient.New(kgo.SeedBrokers(t.job.Brokers...))
	if err != nil {
		return err
	}
	defer nc.Close()
	settings := map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
	for side := range t.sides {
		if err := shareconsumer.SetGroupConfig(ctx, nc, t.prefixOf(side), settings); err != nil {
			return err
		}
	}
	return t.createClaimLogs(ctx, nc)
}

// warmUpSteady runs one long and busy turn.
func (r *runner) warmUpSteady(ctx context.Context, t *trial, side int) error {
	defer func(job worker.Job) { t.job = job }(t.job)
	t.job.Rate = busiestRate
	t.job.Duration = jvmSteadyWarmUp
	t.job.RampUp = 0
	_, err := r.runJob(ctx, t, side, "")
	return err
}

// usageMeter measures what a worker uses between two marks.
type usageMeter struct {
	worker *process
	marks  []worker.Sample // with Wall as the time since began
	began  time.Time
	err    error
}

func (u *usageMeter) mark(ctx context.Context) {
	sample, err := u.worker.do(ctx, worker.Job{Kind: worker.Report})
	if err != nil {
		u.err = err
	}
	sample.Wall = time.Since(u.began)
	u.marks = append(u.marks, sample)
}

// measureSteady is measureLatency, and also measures the worker's CPU time and requests during the same input.
func measureSteady(ctx context.Context, job worker.Job, t *trial, p *process) (worker.Sample, error) {
	u := usageMeter{worker: p, began: time.Now()}
	sample, err := measureLatency(ctx, job, t.topic, func() { u.mark(ctx) })
	if err != nil || u.err != nil {
		return worker.Sample{}, errors.Join(err, u.err)
	}
	first, last := u.marks[0], u.marks[1]
	sample.Wall = last.Wall - first.Wall
	sample.CPU = last.CPU - first.CPU
	sample.Requests = last.Requests - first.Requests
	return sample, nil
}
