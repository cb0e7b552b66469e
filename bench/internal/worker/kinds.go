package worker

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ktxn/ktxn/bench/report"
)

// startConcurrency is the number of producers that are initialized concurrently.
const startConcurrency = 64

func (w *worker) produce(ctx context.Context, job Job) (Sample, error) {
	untimed, err := w.addProducers(ctx, job, job.IDs-len(w.producers))
	if err != nil {
		return Sample{}, err
	}
	latencies := make([][]time.Duration, job.IDs)
	sample, err := measure(job, func() error {
		deadline := time.Now().Add(job.Duration)
		return Each(job.IDs, job.IDs, func(i int) error {
			for n := 0; n == 0 || time.Now().Before(deadline); n++ {
				began := time.Now()
				if err := w.producers[i](ctx, w.values.transaction(n)); err != nil {
					return err
				}
				latencies[i] = append(latencies[i], time.Since(began))
			}
			return nil
		})
	})
	if err != nil {
		return Sample{}, err
	}
	all := slices.Concat(latencies...)
	slices.Sort(all)
	sample.Units, sample.Records = len(all), untimed+len(all)*job.Records
	sample.P99 = all[len(all)*99/100]
	// The time is the mean of the producers' times. With the longest, one slow transaction
	// after the deadline would count as if all producers had waited for it.
	var busy time.Duration
	for _, d := range all {
		busy += d
	}
	sample.Wall = busy / time.Duration(job.IDs)
	// liveBytes empties every sync.Pool, which would slow down the next job of a row
	// that compresses.
	if job.Spread {
		sample.Memory = (liveBytes() - w.baseline) / job.IDs
	}
	return sample, nil
}

func (w *worker) transact(ctx context.Context, job Job) (sample Sample, err error) {
	if w.byID[job.ID] == nil {
		if w.byID[job.ID], err = w.client.Producer(ctx, job.ID); err != nil {
			return Sample{}, err
		}
	}
	sample, err = measure(job, func() error { return w.byID[job.ID](ctx, w.values.transaction(0)) })
	sample.Units, sample.Records = 1, job.Records
	return sample, err
}

func (w *worker) commit(ctx context.Context, job Job) (Sample, error) {
	committer, ok := w.client.(Committer)
	if !ok {
		return Sample{}, errors.New("this client cannot commit prepared transactions")
	}
	text, err := os.ReadFile(job.Prepared)
	if err != nil {
		return Sample{}, err
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	n := len(lines)
	commit, err := committer.Load(lines)
	if err != nil {
		return Sample{}, fmt.Errorf("%s: %w", job.Prepared, err)
	}
	sample, err := measure(job, func() error { return commit(ctx) })
	sample.Units, sample.Records, sample.Memory = n, n, report.PeakRSS()
	return sample, err
}

func (w *worker) start(ctx context.Context, job Job) (Sample, error) {
	job.Records = 0 // they are for later jobs
	sample, err := measure(job, func() (err error) {
		if w.client, err = w.connect(job); err != nil {
			return err
		}
		_, err = w.addProducers(ctx, job, job.IDs)
		return err
	})
	sample.Units, sample.Memory = job.IDs, (liveBytes()-w.baseline)/job.IDs
	return sample, err
}

// idle measures what one more producer costs. A first group of producers, which is not
// counted, pays for what all of them share.
func (w *worker) idle(ctx context.Context, job Job) (Sample, error) {
	sample := Sample{Units: job.IDs}
	var live [2]int
	for i, n := range []int{startConcurrency, job.IDs} {
		records, err := w.addProducers(ctx, job, n)
		if err != nil {
			return Sample{}, err
		}
		sample.Records += records
		select {
		case <-time.After(job.Duration):
		case <-ctx.Done():
			return Sample{}, ctx.Err()
		}
		live[i] = liveBytes()
	}
	sample.Memory = (live[1] - live[0]) / job.IDs
	return sample, nil
}

// addProducers creates n producers. If the job has records, each producer commits one
// transaction, for which it loads metadata and connects to the leaders.
func (w *worker) addProducers(ctx context.Context, job Job, n int) (records int, err error) {
	added := make([]Producer, n)
	err = Each(n, startConcurrency, func(i int) (err error) {
		added[i], err = w.client.Producer(ctx, fmt.Sprintf("%s-%d", job.Prefix, len(w.producers)+i))
		if err != nil || job.Records == 0 {
			return err
		}
		return added[i](ctx, w.values.transaction(i))
	})
	w.producers = append(w.producers, added...)
	return n * job.Records, err
}
