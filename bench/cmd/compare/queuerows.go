package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// queuePartitions is the number of partitions of every output, and of the usual input.
const queuePartitions = 12

// usualQueue lasts for more than 4 s at 150,000 records a second. Every turn reads it from the start.
var usualQueue = backlog{records: 720_000, partitions: queuePartitions, size: 100, batch: 100}

// queueRows measure how fast a share group copies a backlog at the default settings.
func queueRows() []row {
	cpu := newQueueRow("cpu", "a loop's CPU time per record", worker.LoopAPI, usualQueue)
	cpu.metric = result.UnitCPU
	crowdLoop := crowd("loop", "loops with Concurrency(64)", worker.LoopAPI)
	crowdLoop.job.Concurrency = 64

	large, wide, single, bulk := usualQueue, usualQueue, usualQueue, usualQueue
	large.records = 18_000
	large.size = 50_000
	large.batch = 10 // a batch of 100 would exceed the brokers' limit of 1 MB
	wide.partitions = 200
	single.records, single.batch = 240_000, 1 // fewer, because writing them takes a request for every four
	bulk.batch = 5000
	return []row{
		newQueueRow("worker", "the README's worker", worker.ConsumerAPI, usualQueue),
		queueLoop().headline(),
		newQueueRow("sink", "an exactly-once sink", worker.SinkAPI, usualQueue),
		crowdLoop,
		crowd("sink", "exactly-once sinks", worker.SinkAPI),
		cpu,
		newQueueRow("large", "a loop, records of 50 KB", worker.LoopAPI, large),
		newQueueRow("wide", "a loop, "+count(wide.partitions, "partition"), worker.LoopAPI, wide),
		newQueueRow("batch/1", "a loop, producer batches of 1", worker.LoopAPI, single),
		newQueueRow("batch/5000", "a loop, producer batches of 5,000", worker.LoopAPI, bulk),
	}
}

func queueLoop() row { return newQueueRow("loop", "a loop", worker.LoopAPI, usualQueue) }

// farQueueLoop has a longer ramp-up, because a member needs several commits to reach its rate.
func farQueueLoop() row {
	r := queueLoop()
	r.job.RampUp = 1500 * time.Millisecond
	return r
}

// crowd has four members on one partition. Its turns are longer, because kgo's members stall for 500 ms at a time. So is
// its ramp-up: the members join up to a heartbeat apart, and then all open their connections and IDs on the same cores.
func crowd(name, members string, api worker.API) row {
	input := usualQueue
	input.partitions = 1
	r := newQueueRow("crowd/"+name, "1 partition, 4 "+members, api, input)
	r.job.IDs = 4
	r.job.RampUp = 2 * time.Second
	return r.lasting(2 * time.Second)
}

func newQueueRow(name, title string, api worker.API, input backlog) row {
	job := worker.Job{Kind: worker.Drain, API: api, Shared: true, IDs: 1, RampUp: 700 * time.Millisecond}
	r := newLoopRow("queue/"+name, "share group, "+title, job, kgoShare)
	input.keys = input.records // a key that occurs twice in the output is then a duplicate
	r.queue = input
	r.partitions = queuePartitions
	r.job.Size = input.size
	return r
}

func (r *runner) setUpQueue(ctx context.Context, t *trial) error {
	nc, err := netclient.New(kgo.SeedBrokers(r.brokers...))
	if err != nil {
		return err
	}
	defer nc.Close()
	if err := t.createClaimLogs(ctx, nc); err != nil {
		return err
	}
	return r.useBacklog(ctx, t, t.queue)
}

// drainAndCheck runs a side's turn of a Drain row, with a new share group and a new output topic.
// Members that were suspended between turns would begin with records that they had already fetched.
func (s side) drainAndCheck(ctx context.Context, p *process, job worker.Job) (_ worker.Sample, err error) {
	output, err := topic.Create(ctx, job.Brokers, job.Partitions)
	if err != nil {
		return worker.Sample{}, err
	}
	defer func() { err = errors.Join(err, output.Delete(ctx)) }()
	job.Topic, job.Group = output.Name, output.Name
	if err := configureQueue(ctx, job); err != nil {
		return worker.Sample{}, fmt.Errorf("configure the share group: %w", err)
	}
	sample, err := p.do(ctx, job)
	if err != nil {
		return worker.Sample{}, err
	}
	if err := output.AwaitMarkers(ctx); err != nil {
		return worker.Sample{}, err
	}
	if s.program == kgoWorker { // at least once
		return sample, output.Check(ctx, sample.Records, job.Size)
	}
	return sample, output.CheckOnce(ctx, sample.Records, job.Size)
}

// configureQueue makes the job's group start at the first record. Members learn their partitions from a
// heartbeat, so with a short interval they start sooner, and closer to each other.
func configureQueue(ctx context.Context, job worker.Job) error {
	nc, err := netclient.New(kgo.SeedBrokers(job.Brokers...))
	if err != nil {
		return err
	}
	defer nc.Close()
	return shareconsumer.SetGroupConfig(ctx, nc, job.Group, map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed", "share.heartbeat.interval.ms": "500",
	})
}
