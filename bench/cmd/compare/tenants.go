package main

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/bench/internal/handler"
	"github.com/ktxn/ktxn/bench/internal/setup"
	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

// tenant is a key of the input.
type tenant int

const (
	failingTenant tenant = iota
	hotTenant
	backloggedTenant
	firstHealthyTenant
)

const (
	tenantCount      = 100
	tenantPartitions = 12
	tenantRate       = 500 // ticks per second, each with a record of the next tenant
	hotEvery         = 4   // ticks between the hot tenant's additional records
	tenantBacklog    = 1000
	tenantMargin     = 100 // ticks; see latencyMargin
)

func (t tenant) partition() int32 { return int32(t % tenantPartitions) }

// arrival is a record of the input.
type arrival struct {
	tick   int
	tenant tenant
}

func planArrivals(ticks int, isTroubled bool) (plan []arrival) {
	if isTroubled {
		plan = slices.Repeat([]arrival{{0, backloggedTenant}}, tenantBacklog)
	}
	for tick := range ticks {
		if t := tenant(tick % tenantCount); isTroubled || t >= firstHealthyTenant {
			plan = append(plan, arrival{tick, t})
		}
		if isTroubled && tick%hotEvery == 0 {
			plan = append(plan, arrival{tick, hotTenant})
		}
	}
	return plan
}

// measureIsolation measures a running loop with and without the three troubled tenants.
func measureIsolation(ctx context.Context, job worker.Job, output *topic.Topic, isTroubledFirst bool) (sample worker.Sample, _ error) {
	for _, isTroubled := range []bool{isTroubledFirst, !isTroubledFirst} {
		plan := planArrivals(int(job.Duration*tenantRate/time.Second)+2*tenantMargin, isTroubled)
		p99, err := measureTenants(ctx, job, output, plan)
		if err != nil {
			return worker.Sample{}, err
		}
		if sample.Records += len(plan); isTroubled {
			sample.Troubled = p99
		} else {
			sample.Calm = p99
		}
	}
	return sample, nil
}

// measureTenants returns when all tenants have their results, so that the next measurement finds an idle loop.
func measureTenants(ctx context.Context, job worker.Job, output *topic.Topic, plan []arrival) (worker.TenantP99, error) {
	ctx, cancel := context.WithTimeout(ctx, job.Duration+2*latencyTimeout)
	defer cancel()
	reader, err := output.Reader(ctx)
	if err != nil {
		return worker.TenantP99{}, err
	}
	defer reader.Close()

	written, read := make([]time.Time, len(plan)), make([]time.Time, len(plan))
	both, running := errgroup.WithContext(ctx)
	both.Go(func() error { return writeArrivals(running, job, plan, written) })
	both.Go(func() error { return readNumbered(running, reader, read) })
	if err := both.Wait(); err != nil {
		return worker.TenantP99{}, err
	}
	p99 := func(firstPartition int32) time.Duration {
		var latencies []time.Duration
		for i, a := range plan {
			isMargin := a.tick < tenantMargin || a.tick > plan[len(plan)-1].tick-tenantMargin
			if !isMargin && a.tenant >= firstHealthyTenant && a.tenant.partition() >= firstPartition {
				latencies = append(latencies, read[i].Sub(written[i]))
			}
		}
		slices.Sort(latencies)
		return latencies[len(latencies)*99/100]
	}
	return worker.TenantP99{All: p99(0), OtherPartitions: p99(firstHealthyTenant.partition())}, output.AwaitMarkers(ctx)
}

// writeArrivals is writeNumbered for tenants.
func writeArrivals(ctx context.Context, job worker.Job, plan []arrival, acked []time.Time) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(job.Brokers...), kgo.DefaultProduceTopic(job.Input), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return err
	}
	defer cl.Close()
	values := slices.Collect(slices.Chunk(setup.Payload(), job.Size))
	ticks, next := plan[len(plan)-1].tick+1, 0
	end := time.Now().Add(time.Duration(ticks) * time.Second / tenantRate)
	var written kgo.FirstErrPromise
	atRate(ctx, tenantRate, ticks, func(tick int) {
		for ; next < len(plan) && plan[next].tick == tick; next++ {
			i, t, promise := next, plan[next].tenant, written.Promise()
			value := slices.Clone(values[i%len(values)])
			binary.BigEndian.PutUint32(value, uint32(i))
			if t < firstHealthyTenant {
				handler.SetCall(value, t == failingTenant, end)
			} else {
				handler.SetCall(value, false, end.Add(stepTimeout))
			}
			cl.Produce(ctx, &kgo.Record{Partition: t.partition(), Key: []byte(strconv.Itoa(int(t))), Value: value}, func(r *kgo.Record, err error) {
				acked[i] = time.Now()
				promise(r, err)
			})
		}
	})
	return errors.Join(written.Err(), ctx.Err())
}
