package main

import (
	"context"
	"database/sql"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// trickleInterval does not divide the poll interval, so that commits fall on all of its phases.
const trickleInterval = 7 * time.Millisecond

// trickle measures from the return of each SQL commit until a read_committed consumer has its record.
func trickle(kind relayKind, rows int) trial {
	return func(ctx context.Context, st *stage) (sample worker.Sample, err error) {
		err = st.withRelay(ctx, kind, defaultBatch, func(ctx context.Context, relay *process) error {
			reader, err := st.topic.Reader(ctx)
			if err != nil {
				return err
			}
			defer reader.Close()
			if err := relay.begin(st.profile); err != nil {
				return err
			}
			p50, p99, err := st.latency(ctx, reader, rows)
			if err != nil {
				return err
			}
			used, err := relay.end()
			sample = worker.Sample{Units: rows, Wall: used.Wall, CPU: used.CPU, Allocs: used.Allocs, P50: p50, P99: p99}
			return err
		})
		return sample, err
	}
}

func (st *stage) latency(ctx context.Context, reader *kgo.Client, rows int) (p50, p99 time.Duration, _ error) {
	var commits, arrivals []time.Time
	both, ctx := errgroup.WithContext(ctx)
	both.Go(func() (err error) {
		commits, err = st.addSlowly(ctx, rows)
		return err
	})
	both.Go(func() (err error) {
		arrivals, err = st.read(ctx, reader, rows)
		return err
	})
	if err := both.Wait(); err != nil {
		return 0, 0, err
	}
	latencies := make([]time.Duration, rows)
	for n := range latencies {
		latencies[n] = arrivals[n].Sub(commits[n])
	}
	slices.Sort(latencies)
	return latencies[rows/2], latencies[rows*99/100], nil
}

// addSlowly adds each row in a transaction of its own, and returns the times of the commits.
func (st *stage) addSlowly(ctx context.Context, rows int) (commits []time.Time, _ error) {
	box, ticker := st.box(), time.NewTicker(trickleInterval)
	defer ticker.Stop()
	for n := range rows {
		<-ticker.C
		if err := st.inTransaction(ctx, func(tx *sql.Tx) error { return box.Add(ctx, tx, st.record(n)) }); err != nil {
			return nil, err
		}
		commits = append(commits, time.Now())
	}
	return commits, nil
}
