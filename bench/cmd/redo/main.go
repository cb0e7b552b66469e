// Command redo measures producer.Redo beside the first write of the same transaction, on one Kafka node. Each write runs
// in a process of its own, so that its peak memory is its own.
//
// It exits with status 1 if a Redo exceeds the bound of its memory, or if the committed copy is not whole.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/setup"
	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

const (
	megabyte    = 1_000_000
	memoryBound = 200 * megabyte
)

// shapes are the transactions to measure.
var shapes = []job{{Size: 100, Partitions: 1}, {Size: 1000, Partitions: 12}, {Size: 100_000, Partitions: 100}}

func main() {
	brokers := flag.String("brokers", "", "seed brokers, separated by commas; by default, a Kafka is started")
	megabytes := flag.Int("mb", 1000, "megabytes of values in a transaction")
	rounds := flag.Int("rounds", 10, "pairs of a write and its Redo")
	child := flag.String("job", "", "for internal use")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	var err error
	switch {
	case *child != "":
		err = serve(ctx, *child)
	case min(*megabytes, *rounds) < 1:
		err = errors.New("-mb and -rounds must be positive")
	default:
		err = run(ctx, *brokers, *megabytes*megabyte, *rounds)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, brokers string, bytes, rounds int) (err error) {
	seeds := strings.Split(brokers, ",")
	if brokers == "" {
		cluster, err := kafkatest.Start(ctx, setup.Kafka(1))
		if err != nil {
			return err
		}
		defer cluster.Close()
		seeds = cluster.Seeds()
	}
	fmt.Println("| bytes per record | partitions | Redo's rate to the write's (range) | Redo / write, MB a second | highest peak RSS of Redo / write, MB |")
	fmt.Println("|---|---|---|---|---|")
	for _, j := range shapes {
		j.Brokers = seeds
		j.Records = bytes / j.Size
		if _, err := measurePair(ctx, j, true); err != nil { // it also warms up the broker
			return err
		}
		pairs := make([]pair, rounds)
		for i := range pairs {
			pairs[i], err = measurePair(ctx, j, false)
			if err != nil {
				return err
			}
		}
		if err := printRow(j, pairs); err != nil {
			return err
		}
	}
	return nil
}

// pair is the usage of a write and of its Redo.
type pair struct{ write, redo usage }

// measurePair writes a transaction to a new topic. A second process aborts it by taking over its ID, and redoes it.
func measurePair(ctx context.Context, j job, checksOutput bool) (p pair, err error) {
	output, err := topic.Create(ctx, j.Brokers, j.Partitions)
	if err != nil {
		return p, err
	}
	defer func() { err = errors.Join(err, output.Delete(ctx)) }()
	j.Topic = output.Name
	p.write, err = runChild(ctx, j)
	if err != nil {
		return p, err
	}
	j.Aborted = p.write.Prepared
	p.redo, err = runChild(ctx, j)
	if err != nil {
		return p, err
	}
	if err := output.AwaitMarkers(ctx); err != nil || !checksOutput {
		return p, err
	}
	return p, output.Check(ctx, j.Records, j.Size)
}

// printRow fails if a Redo has exceeded memoryBound.
func printRow(j job, pairs []pair) error {
	sorted := func(value func(pair) float64) (values []float64) {
		for _, p := range pairs {
			values = append(values, value(p))
		}
		slices.Sort(values)
		return values
	}
	median := func(values []float64) float64 { return (values[len(values)/2] + values[(len(values)-1)/2]) / 2 }
	rate := func(u usage) float64 { return float64(j.Records*j.Size) / megabyte / u.Wall.Seconds() }
	ratios := sorted(func(p pair) float64 { return rate(p.redo) / rate(p.write) })
	redoRates := sorted(func(p pair) float64 { return rate(p.redo) })
	writeRates := sorted(func(p pair) float64 { return rate(p.write) })
	redoPeak := slices.Max(sorted(func(p pair) float64 { return float64(p.redo.PeakRSS) }))
	writePeak := slices.Max(sorted(func(p pair) float64 { return float64(p.write.PeakRSS) }))
	fmt.Printf("| %s | %d | **%.2f** (%.2f to %.2f) | %.0f / %.0f | %.0f / %.0f |\n", result.Thousands(j.Size), j.Partitions,
		median(ratios), slices.Min(ratios), slices.Max(ratios), median(redoRates), median(writeRates), redoPeak/megabyte, writePeak/megabyte)
	if redoPeak > memoryBound {
		return fmt.Errorf("a Redo has taken more than %d MB", memoryBound/megabyte)
	}
	return nil
}
