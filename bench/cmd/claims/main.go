// Command claims measures what a claim log costs. Two share groups copy the same records in
// transactions, in turn: one with claims, and one that acknowledges after the commit.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/report"
)

type config struct {
	seeds               kgo.Opt
	n, txn, size, pairs int
	workers, partitions int
}

const (
	// joinTime covers two heartbeats of a stock broker, after which all members have their partitions.
	joinTime = 11 * time.Second
	// warmUpPairs are not counted.
	warmUpPairs = 4
	// waitPairs are run with debug logging, which reports the waits but would distort the throughput.
	waitPairs = 4
)

func main() {
	var cfg config
	brokers := flag.String("brokers", "127.0.0.1:41092", "bootstrap servers")
	flag.IntVar(&cfg.n, "n", 150_000, "records per run")
	flag.IntVar(&cfg.txn, "txn", 500, "records per transaction")
	flag.IntVar(&cfg.size, "size", 100, "bytes per record")
	flag.IntVar(&cfg.pairs, "pairs", 11, "runs of each group")
	flag.IntVar(&cfg.workers, "workers", 0, "members per group; 0 runs with 1 and then 4")
	flag.IntVar(&cfg.partitions, "partitions", 1, "partitions of the input")
	flag.Parse()
	cfg.seeds = kgo.SeedBrokers(strings.Split(*brokers, ",")...)
	if err := run(cfg); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

func run(cfg config) error {
	if min(cfg.n, cfg.txn, cfg.size, cfg.pairs, cfg.partitions) < 1 || cfg.workers < 0 {
		return errors.New("-n, -txn, -size, -pairs, -partitions and -workers must be positive")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	counts := []int{1, 4}
	if cfg.workers > 0 {
		counts = []int{cfg.workers}
	}
	for _, cfg.workers = range counts {
		if err := measure(ctx, cfg); err != nil {
			return err
		}
	}
	return nil
}

// measure prints the results for one number of workers.
func measure(ctx context.Context, cfg config) (err error) {
	t, err := newTopics(cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.close(context.WithoutCancel(ctx))) }()
	if err := t.create(ctx); err != nil {
		return err
	}
	var log waitLogger
	plain := &group{cfg: cfg, name: t.in + "-plain"}
	claims := &group{cfg: cfg, name: t.in + "-claims", claimLog: t.claims}
	for _, g := range []*group{plain, claims} {
		defer g.close(context.WithoutCancel(ctx))
		if err := g.start(ctx, t, &log); err != nil {
			return err
		}
	}
	select {
	case <-time.After(joinTime):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if _, err := runPairs(ctx, t, warmUpPairs, plain, claims); err != nil {
		return err
	}
	runs, err := runPairs(ctx, t, cfg.pairs, plain, claims)
	if err != nil {
		return err
	}
	log.debug.Store(true)
	if _, err := runPairs(ctx, t, waitPairs, plain, claims); err != nil {
		return err
	}
	waits, err := log.percentiles()
	if err != nil {
		return err
	}
	size, err := t.claimLogSize(ctx)
	if err != nil {
		return err
	}
	ratios := make([]float64, cfg.pairs)
	for i := range ratios {
		ratios[i] = runs[plain][i].Wall.Seconds() / runs[claims][i].Wall.Seconds()
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{
		"name": "claims/ktxn", "workers": cfg.workers, "partitions": cfg.partitions, "n": cfg.n, "pairs": cfg.pairs,
		"ratio": report.Spread(ratios, 2), "plain": summary(runs[plain], cfg.n), "claims": summary(runs[claims], cfg.n),
		"wait": waits, "claim_log": size,
	})
}

// runPairs writes new input for each pair of runs, and copies it with both groups,
// alternating which goes first.
func runPairs(ctx context.Context, t *topics, pairs int, first, second *group) (map[*group][]result, error) {
	runs := make(map[*group][]result)
	for range pairs {
		if err := t.load(ctx); err != nil {
			return nil, err
		}
		for _, g := range []*group{first, second} {
			r, err := g.copyInput(ctx)
			if err != nil {
				return nil, fmt.Errorf("group %s: %w", g.name, err)
			}
			runs[g] = append(runs[g], r)
		}
		first, second = second, first
	}
	return runs, nil
}

// summary returns the stats for runs of n records each.
func summary(runs []result, n int) map[string]any {
	spread := func(digits int, metric func(result) float64) map[string]float64 {
		xs := make([]float64, len(runs))
		for i, r := range runs {
			xs[i] = metric(r)
		}
		return report.Spread(xs, digits)
	}
	records := float64(n)
	return map[string]any{
		"per_s":      spread(0, func(r result) float64 { return records / r.Wall.Seconds() }),
		"per_txn":    spread(0, func(r result) float64 { return records / float64(r.transactions) }),
		"cpu_us_per": spread(2, func(r result) float64 { return float64(r.CPU.Microseconds()) / records }),
		"allocs_per": spread(2, func(r result) float64 { return float64(r.Allocs) / records }),
	}
}
