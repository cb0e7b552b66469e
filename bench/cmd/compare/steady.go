package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/bench/internal/setup"
	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

const (
	// Records per second.
	latencyRate    = 1000
	tableRate      = 200
	backgroundRate = 200

	// latencyMargin is the time at each end of a turn that is not measured: the first records
	// meet an idle loop, and the last have no input behind them.
	latencyMargin = 150 * time.Millisecond
	// latencyTimeout fails a turn whose output does not arrive.
	latencyTimeout = 30 * time.Second
)

// atRate calls f(0) to f(n-1), rate times a second, until ctx is done. It catches up after a delay.
func atRate(ctx context.Context, rate, n int, f func(i int)) {
	began, interval := time.Now(), time.Second/time.Duration(rate)
	for i := range n {
		select {
		case <-time.After(time.Until(began.Add(time.Duration(i) * interval))):
			f(i)
		case <-ctx.Done():
			return
		}
	}
}

// startBackground writes single records to the partitions of a topic in turn, without a transaction.
func startBackground(ctx context.Context, job worker.Job, topic string, partitions int) (stop func() error) {
	running, cancel := context.WithCancel(ctx)
	var writer errgroup.Group
	writer.Go(func() error {
		cl, err := kgo.NewClient(kgo.SeedBrokers(job.Brokers...), kgo.DefaultProduceTopic(topic),
			kgo.ProducerLinger(0), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		if err != nil {
			return err
		}
		defer cl.Close()
		var written kgo.FirstErrPromise
		value := setup.Payload()[:job.Size]
		atRate(running, backgroundRate, math.MaxInt, func(i int) {
			cl.Produce(ctx, &kgo.Record{Value: value, Partition: int32(i % partitions)}, written.Promise())
		})
		return written.Err()
	})
	return func() error {
		cancel()
		if err := writer.Wait(); err != nil {
			return fmt.Errorf("background traffic: %w", err)
		}
		return nil
	}
}

// measureLatency writes to the input of a running loop. A record's latency is from the broker's
// acknowledgement of the input until a read_committed consumer has the output. atEdge is called
// when the measured input begins, and when it ends.
func measureLatency(ctx context.Context, job worker.Job, output *topic.Topic, atEdge func()) (worker.Sample, error) {
	ctx, cancel := context.WithTimeout(ctx, job.RampUp+job.Duration+latencyTimeout)
	defer cancel()
	reader, err := output.Reader(ctx)
	if err != nil {
		return worker.Sample{}, err
	}
	defer reader.Close()

	recordsIn := func(d time.Duration) int { return int(d * time.Duration(job.Rate) / time.Second) }
	margin := recordsIn(latencyMargin)
	first := recordsIn(job.RampUp) + margin
	n := first + recordsIn(job.Duration) + margin
	written, read := make([]time.Time, n), make([]time.Time, n)
	both, ctx := errgroup.WithContext(ctx)
	beforeWrite := func(i int) {
		if i == first || i == n-margin {
			atEdge()
		}
	}
	both.Go(func() error { return writeNumbered(ctx, job, written, beforeWrite) })
	both.Go(func() error { return readNumbered(ctx, reader, read) })
	if err := both.Wait(); err != nil {
		return worker.Sample{}, err
	}
	startedLate := job.RampUp > 0 && read[0].After(written[first])
	if startedLate {
		return worker.Sample{}, fmt.Errorf("the loop has committed nothing in its ramp-up of %v", job.RampUp)
	}
	var latencies []time.Duration
	for i := first; i < n-margin; i++ {
		latencies = append(latencies, read[i].Sub(written[i]))
	}
	slices.Sort(latencies)
	units := len(latencies)
	return worker.Sample{Units: units, Records: n, Wall: job.Duration, P50: latencies[units/2], P99: latencies[units*99/100]}, nil
}

// writeNumbered writes a record for each element of acked, and stores there when it was acknowledged.
// A value starts with its index. The records take job.Keys keys in turn, or each has its own if that is 0.
func writeNumbered(ctx context.Context, job worker.Job, acked []time.Time, beforeWrite func(i int)) error {
	opts := []kgo.Opt{kgo.SeedBrokers(job.Brokers...), kgo.DefaultProduceTopic(job.Input)}
	if job.NoLinger {
		opts = append(opts, kgo.ProducerLinger(0))
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return err
	}
	defer cl.Close()
	values := slices.Collect(slices.Chunk(setup.Payload(), job.Size))
	keys := cmp.Or(job.Keys, len(acked))
	var written kgo.FirstErrPromise
	atRate(ctx, job.Rate, len(acked), func(i int) {
		beforeWrite(i)
		value, promise := slices.Clone(values[i%len(values)]), written.Promise()
		binary.BigEndian.PutUint32(value, uint32(i))
		cl.Produce(ctx, kgo.KeySliceRecord([]byte(strconv.Itoa(i%keys)), value), func(r *kgo.Record, err error) {
			acked[i] = time.Now()
			promise(r, err)
		})
	})
	return errors.Join(written.Err(), ctx.Err())
}

// readNumbered stores when each of the records of writeNumbered has arrived.
func readNumbered(ctx context.Context, reader *kgo.Client, arrived []time.Time) error {
	for missing := len(arrived); missing > 0; {
		fetches := reader.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("%d of %d records are not in the output: %w", missing, len(arrived), err)
		}
		now := time.Now()
		for r := range fetches.RecordsAll() {
			i := int(binary.BigEndian.Uint32(r.Value))
			if i >= len(arrived) || !arrived[i].IsZero() {
				return fmt.Errorf("offset %d of partition %d is a duplicate or not from the input", r.Offset, r.Partition)
			}
			arrived[i] = now
			missing--
		}
	}
	return nil
}
