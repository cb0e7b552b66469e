// Command keys measures txnloop.Concurrency with a slow handler, in turn with kgo's
// GroupTransactSession and a goroutine per key. Each runs with and without failing calls.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/bench/report"
)

const (
	partitions = 6
	size       = 100 // bytes per value
)

type config struct {
	brokers                            []string
	in, out                            string
	n, keys, concurrency, rounds, poll int
	call, window                       time.Duration
	failing                            float64
}

// ideal returns the records per second if every call slot is always busy.
func (c config) ideal() float64 { return float64(c.concurrency) / c.call.Seconds() }

// side is a client with a fraction of calls that fail.
type side struct {
	client  string
	run     func(context.Context, *meter) error
	failing float64
	window  time.Duration
}

func main() {
	var cfg config
	brokers := flag.String("brokers", "127.0.0.1:41092", "bootstrap servers")
	flag.IntVar(&cfg.n, "n", 300_000, "number of input records")
	flag.IntVar(&cfg.keys, "keys", 10_000, "number of keys")
	flag.IntVar(&cfg.concurrency, "concurrency", 256, "calls in flight")
	flag.IntVar(&cfg.rounds, "rounds", 10, "runs of each row")
	flag.IntVar(&cfg.poll, "poll", 5120, "records per transaction of kgo")
	flag.DurationVar(&cfg.call, "call", 20*time.Millisecond, "time that a call takes")
	flag.DurationVar(&cfg.window, "window", 3*time.Second, "how long a run of txnloop is measured; kgo gets a third")
	flag.Float64Var(&cfg.failing, "failing", 0.01, "fraction of calls that fail in the rows with failures")
	flag.Parse()
	cfg.brokers = strings.Split(*brokers, ",")
	if err := run(cfg); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

func run(cfg config) (err error) {
	if min(cfg.n, cfg.keys, cfg.rounds, cfg.poll) < 1 || min(cfg.call, cfg.window) <= 0 || cfg.concurrency < 2 || cfg.failing <= 0 || cfg.failing >= 1 {
		return errors.New("numbers and durations must be positive, -concurrency at least 2, and -failing less than 1")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	in, err := topic.Create(ctx, cfg.brokers, partitions)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Delete(ctx)) }()
	out, err := topic.Create(ctx, cfg.brokers, partitions)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Delete(ctx)) }()
	cfg.in, cfg.out = in.Name, out.Name
	if err := load(ctx, cfg); err != nil {
		return err
	}
	committed, err := compare(ctx, cfg)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := out.AwaitMarkers(ctx); err != nil {
		return err
	}
	return out.Check(ctx, committed, size)
}

// load writes the input. Each value starts with the record's number.
func load(ctx context.Context, cfg config) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(cfg.brokers...))
	if err != nil {
		return err
	}
	defer cl.Close()
	var loaded kgo.FirstErrPromise
	for i := range cfg.n {
		value := make([]byte, size)
		binary.BigEndian.PutUint64(value, uint64(i))
		cl.Produce(ctx, &kgo.Record{Topic: cfg.in, Key: []byte(strconv.Itoa(i % cfg.keys)), Value: value}, loaded.Promise())
	}
	return loaded.Err()
}

// compare prints a line for each side, and returns how many records all runs have committed.
func compare(ctx context.Context, cfg config) (committed int, err error) {
	// The index of a side is that of the other client's XOR 1, and that of the other failure rate's XOR 2.
	// kgo needs less time, since it has no uncommitted work at either end of its window.
	sides := []side{
		{"ktxn", runLoop, 0, cfg.window}, {"kgo", runSession, 0, cfg.window / 3},
		{"ktxn", runLoop, cfg.failing, cfg.window}, {"kgo", runSession, cfg.failing, cfg.window / 3},
	}
	warmUp, err := measure(ctx, cfg, sides[0])
	if err != nil {
		return 0, err
	}
	committed = warmUp.total
	metrics := []map[string][]float64{{}, {}, {}, {}}
	for round := range cfg.rounds {
		runs := make([]*meter, len(sides))
		for turn := range sides {
			i := (round + turn) % len(sides)
			if runs[i], err = measure(ctx, cfg, sides[i]); err != nil {
				return 0, fmt.Errorf("%s: %w", sides[i].client, err)
			}
			committed += runs[i].total
		}
		for i, m := range runs {
			add := func(name string, x float64) { metrics[i][name] = append(metrics[i][name], x) }
			add("per_s", m.rate())
			add("of_ideal", m.rate()/cfg.ideal())
			add("calls_per", m.callsPerRecord)
			add("cpu_us_per", float64(m.usage.CPU.Microseconds())/float64(m.records))
			if sides[i].client == "ktxn" {
				add("of_kgo", m.rate()/runs[i^1].rate())
			}
			if sides[i].failing > 0 {
				add("of_no_failures", m.rate()/runs[i^2].rate())
			}
		}
	}
	for i, s := range sides {
		line := map[string]any{"name": "keys", "client": s.client, "failing": s.failing, "rounds": cfg.rounds}
		for name, xs := range metrics[i] {
			line[name] = report.Spread(xs, 3)
		}
		if err := json.NewEncoder(os.Stdout).Encode(line); err != nil {
			return 0, err
		}
	}
	return committed, nil
}
