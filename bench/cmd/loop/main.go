// Command loop compares txnloop with kgo's GroupTransactSession. Both copy the same topic, in turn.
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

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/report"
)

const (
	partitions  = 6
	warmUpPairs = 2 // are not counted
)

type config struct {
	seeds          kgo.Opt
	in, out        string
	n, size, pairs int
	txn, members   int
	window         time.Duration
}

func main() {
	var cfg config
	brokers := flag.String("brokers", "127.0.0.1:41092", "bootstrap servers")
	flag.IntVar(&cfg.n, "n", 1_500_000, "number of input records")
	flag.IntVar(&cfg.size, "size", 100, "bytes per record")
	flag.IntVar(&cfg.pairs, "pairs", 11, "runs of each client")
	flag.IntVar(&cfg.txn, "txn", 0, "records per transaction; 0 runs with 10, 500 and 10000")
	flag.IntVar(&cfg.members, "members", 0, "members of the group: 1, 2, 3 or 6; 0 is 1 and 3")
	flag.DurationVar(&cfg.window, "window", time.Second, "how long a run is measured, unless the input ends")
	flag.Parse()
	cfg.seeds = kgo.SeedBrokers(strings.Split(*brokers, ",")...)
	if err := run(cfg); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

func or(n int, all ...int) []int {
	if n > 0 {
		return []int{n}
	}
	return all
}

func run(cfg config) (err error) {
	if min(cfg.n, cfg.size, cfg.pairs) < 1 || partitions%max(cfg.members, 1) != 0 {
		return errors.New("-n, -size and -pairs must be positive, and -members must divide 6")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	name := fmt.Sprint("bench-", time.Now().UnixMilli())
	cfg.in, cfg.out = name+"-in", name+"-out"
	cl, err := kgo.NewClient(cfg.seeds, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return err
	}
	defer cl.Close()
	admin := kadm.NewClient(cl)
	created, err := admin.CreateTopics(ctx, partitions, -1, nil, cfg.in, cfg.out)
	if err := errors.Join(err, created.Error()); err != nil {
		return err
	}
	defer func() {
		_, deleteErr := admin.DeleteTopics(context.WithoutCancel(ctx), cfg.in, cfg.out)
		err = errors.Join(err, deleteErr)
	}()
	var loaded kgo.FirstErrPromise
	value := make([]byte, cfg.size)
	for range cfg.n {
		cl.Produce(ctx, &kgo.Record{Topic: cfg.in, Value: value}, loaded.Promise())
	}
	if err := loaded.Err(); err != nil {
		return err
	}
	sizes := or(cfg.txn, 10, 500, 10_000)
	for _, cfg.members = range or(cfg.members, 1, 3) {
		for _, cfg.txn = range sizes {
			if err := compare(ctx, cfg); err != nil {
				return err
			}
		}
	}
	return nil
}

// compare prints one row. The clients take turns to go first.
func compare(ctx context.Context, cfg config) error {
	metrics := make(map[string][]float64)
	for pair := range warmUpPairs + cfg.pairs {
		if pair == warmUpPairs {
			clear(metrics)
		}
		rates := make(map[string]float64)
		for i := range clients {
			c := clients[(pair+i)%len(clients)]
			m, err := measure(ctx, cfg, c.run)
			if err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			n := float64(m.records)
			rates[c.name] = n / m.usage.Wall.Seconds()
			for name, x := range map[string]float64{
				"_per_s": rates[c.name], "_per_txn": n / float64(m.transactions),
				"_cpu_us_per": float64(m.usage.CPU.Microseconds()) / n, "_allocs_per": float64(m.usage.Allocs) / n,
			} {
				metrics[c.name+name] = append(metrics[c.name+name], x)
			}
		}
		metrics["ratio"] = append(metrics["ratio"], rates["ktxn"]/rates["kgo"])
	}
	line := map[string]any{"name": "loop", "members": cfg.members, "txn": cfg.txn, "pairs": cfg.pairs}
	for name, xs := range metrics {
		line[name] = report.Spread(xs, 2)
	}
	return json.NewEncoder(os.Stdout).Encode(line)
}
