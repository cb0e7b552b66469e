// Command loop compares txnloop with kgo's GroupTransactSession. Both copy the same topic, in turn.
// With -against, it compares txnloop with itself as of another commit.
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

// config is also the job of a worker process, as JSON.
type config struct {
	Brokers        string
	In, Out        string
	N, Size, Pairs int
	Txn, Members   int
	Window         time.Duration
}

func (c config) seeds() kgo.Opt { return kgo.SeedBrokers(strings.Split(c.Brokers, ",")...) }

// side is one of the two things that are compared.
type side struct {
	name    string
	measure func(context.Context, config) (sample, error)
}

func main() {
	var cfg config
	flag.StringVar(&cfg.Brokers, "brokers", "127.0.0.1:41092", "bootstrap servers")
	flag.IntVar(&cfg.N, "n", 1_500_000, "number of input records")
	flag.IntVar(&cfg.Size, "size", 100, "bytes per record")
	flag.IntVar(&cfg.Pairs, "pairs", 11, "runs of each client")
	flag.IntVar(&cfg.Txn, "txn", 0, "records per transaction; 0 runs with 10, 500 and 10000")
	flag.IntVar(&cfg.Members, "members", 0, "members of the group: 1, 2, 3 or 6; 0 is 1 and 3")
	flag.DurationVar(&cfg.Window, "window", time.Second, "how long a run is measured, unless the input ends")
	against := flag.String("against", "", "compare with txnloop as of this commit, instead of kgo")
	flag.Parse()
	var err error
	if os.Getenv(workerEnv) != "" {
		err = serve()
	} else {
		err = run(cfg, *against)
	}
	if err != nil {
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

func run(cfg config, against string) (err error) {
	if min(cfg.N, cfg.Size, cfg.Pairs) < 1 || partitions%max(cfg.Members, 1) != 0 {
		return errors.New("-n, -size and -pairs must be positive, and -members must divide 6")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	sides := []side{inProcess("ktxn", runLoop), inProcess("kgo", runSessions)}
	if against != "" {
		var stopWorkers func()
		if sides, stopWorkers, err = startVersions(ctx, against); err != nil {
			return err
		}
		defer stopWorkers()
	}
	name := fmt.Sprint("bench-", time.Now().UnixMilli())
	cfg.In, cfg.Out = name+"-in", name+"-out"
	cl, err := kgo.NewClient(cfg.seeds(), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return err
	}
	defer cl.Close()
	admin := kadm.NewClient(cl)
	created, err := admin.CreateTopics(ctx, partitions, -1, nil, cfg.In, cfg.Out)
	if err := errors.Join(err, created.Error()); err != nil {
		return err
	}
	defer func() {
		_, deleteErr := admin.DeleteTopics(context.WithoutCancel(ctx), cfg.In, cfg.Out)
		err = errors.Join(err, deleteErr)
	}()
	var loaded kgo.FirstErrPromise
	value := make([]byte, cfg.Size)
	for range cfg.N {
		cl.Produce(ctx, &kgo.Record{Topic: cfg.In, Value: value}, loaded.Promise())
	}
	if err := loaded.Err(); err != nil {
		return err
	}
	sizes := or(cfg.Txn, 10, 500, 10_000)
	for _, cfg.Members = range or(cfg.Members, 1, 3) {
		for _, cfg.Txn = range sizes {
			if err := compare(ctx, cfg, sides); err != nil {
				return err
			}
		}
	}
	return nil
}

// compare prints one row. The sides take turns to go first.
func compare(ctx context.Context, cfg config, sides []side) error {
	metrics := make(map[string][]float64)
	for pair := range warmUpPairs + cfg.Pairs {
		if pair == warmUpPairs {
			clear(metrics)
		}
		rates := make(map[string]float64)
		for i := range sides {
			c := sides[(pair+i)%len(sides)]
			m, err := c.measure(ctx, cfg)
			if err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			n := float64(m.Records)
			rates[c.name] = n / m.Usage.Wall.Seconds()
			for name, x := range map[string]float64{
				"_per_s": rates[c.name], "_per_txn": n / float64(m.Transactions),
				"_cpu_us_per": float64(m.Usage.CPU.Microseconds()) / n, "_allocs_per": float64(m.Usage.Allocs) / n,
			} {
				metrics[c.name+name] = append(metrics[c.name+name], x)
			}
		}
		metrics["ratio"] = append(metrics["ratio"], rates[sides[0].name]/rates[sides[1].name])
	}
	line := map[string]any{"name": "loop", "members": cfg.Members, "txn": cfg.Txn, "pairs": cfg.Pairs}
	for name, xs := range metrics {
		line[name] = report.Spread(xs, 2)
	}
	return json.NewEncoder(os.Stdout).Encode(line)
}
