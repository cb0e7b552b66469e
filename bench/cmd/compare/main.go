// Command compare measures ktxn and other clients in turn on a real Kafka, prints a table
// of the ratios and draws a plot. bench/run builds and starts it, and
// bench/METHOD.md explains the method.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/ktxn/ktxn/bench/internal/result"
)

const usage = `usage: bench/run [flags]          measure, print the table, draw the plot
       bench/run [flags] FILE...  make table and plot of earlier results; later rows replace earlier ones
       bench/run -publish [FILE...]  store new or earlier results in bench/results.jsonl, and update the docs
`

type config struct {
	all, list, publish             bool
	rows, peers, brokers, against  string
	rounds                         int
	warmUp                         time.Duration
	module, results, plot, profile string
}

func main() {
	var cfg config
	flag.BoolVar(&cfg.all, "all", false, "take all rows, not only the headline rows, and print the full table")
	flag.StringVar(&cfg.rows, "rows", "", "take every row whose name matches `regexp`, and print the full table")
	flag.StringVar(&cfg.peers, "peers", "kgo,librdkafka,goka,java", "the `workers` to compare with; kgo also sends raw requests, and java has all JVM peers")
	flag.StringVar(&cfg.against, "against", "", "also compare with ktxn as of `commit`")
	flag.BoolVar(&cfg.list, "list", false, "print the names of the chosen rows, and measure nothing")
	flag.BoolVar(&cfg.publish, "publish", false, "measure all rows or those of -rows, and update bench/results.jsonl and the docs")
	flag.IntVar(&cfg.rounds, "rounds", 0, "rounds of each row (default 10, and 3 for the slowest rows)")
	flag.StringVar(&cfg.brokers, "brokers", "", "use the Kafka at `host:port,...` instead of starting one")
	flag.DurationVar(&cfg.warmUp, "warm-up", 50*time.Second, "how long to warm up a single node; a replicated cluster gets a fifth")
	flag.StringVar(&cfg.results, "results", "", "append the results to `file` (default bench/out/TIME.jsonl)")
	flag.StringVar(&cfg.plot, "plot", "", "draw the plot into `file`, .svg or .png (default bench/out/performance.png)")
	flag.StringVar(&cfg.profile, "profile", "", "write a CPU profile of ktxn for each round into `directory`; this slows ktxn down")
	flag.StringVar(&cfg.module, "module", ".", "the `directory` of the bench module; bench/run sets it")
	flag.Usage = func() {
		fmt.Fprint(os.Stderr, usage)
		flag.PrintDefaults()
	}
	flag.Parse()
	cfg.results = cmp.Or(cfg.results, filepath.Join(cfg.module, "out", time.Now().Format("20060102-150405")+".jsonl"))
	cfg.plot = cmp.Or(cfg.plot, filepath.Join(cfg.module, "out", "performance.png"))
	log.SetFlags(log.Ltime)

	if err := run(cfg, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "bench/run:", err)
		os.Exit(1)
	}
}

func run(cfg config, files []string) error {
	if cfg.rounds < 0 {
		return errors.New("-rounds must not be negative")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl-C does not wait for the cleanup
	if cfg.publish {
		return publish(ctx, cfg, files)
	}
	rows, err := chooseRows(cfg.all, cfg.rows)
	if err != nil {
		return err
	}
	if len(files) > 0 {
		results, err := result.Read(files...)
		if err != nil {
			return err
		}
		return show(cfg, rows, results)
	}
	if cfg.list {
		for _, r := range rows {
			fmt.Printf("%-26s %s\n", r.name, r.title)
		}
		return nil
	}

	c := comparison{cfg: cfg, origin: findOrigin(ctx, cfg.module)}
	err = c.run(ctx, rows)
	if len(c.results) > 0 {
		log.Println("the results are in", cfg.results)
		err = errors.Join(err, show(cfg, rows, c.results))
	} else if err == nil {
		err = errors.New("no row was measured")
	}
	c.printLeftOut()
	return err
}

func (c *comparison) printLeftOut() {
	for _, what := range c.leftOut {
		fmt.Printf("\nLeft out: %s\n", what)
	}
}

// show prints the table of the chosen rows and draws the plot. Without -rows, the plot has only what
// the headline table has.
func show(cfg config, chosen []row, results []result.Row) error {
	all, headline := resultsOf(chosen, results)
	if len(all) == 0 {
		return errors.New("the results have none of the chosen rows")
	}
	if cfg.rows != "" || len(headline) == 0 {
		headline = all
	}
	if cfg.all || cfg.rows != "" || cfg.against != "" {
		fmt.Print(result.Table(all))
	} else {
		fmt.Print(result.ShortTable(headline))
	}
	fmt.Print(result.ConnectionTable(all), result.IsolationTable(all))
	if !slices.ContainsFunc(headline, result.Row.HasRatios) {
		return nil
	}
	if err := result.Plot(headline, cfg.plot); err != nil {
		return err
	}
	log.Println("the plot is in", cfg.plot)
	return nil
}

// resultsOf returns the results of the chosen rows, and those of the headline rows without earlier commits.
func resultsOf(chosen []row, results []result.Row) (all, headline []result.Row) {
	for _, r := range chosen {
		i := slices.IndexFunc(results, func(measured result.Row) bool { return measured.Name == r.name })
		if i < 0 {
			continue
		}
		all = append(all, results[i])
		if peers := results[i].WithoutEarlier(); r.isHeadline && len(peers.Sides) > 1 {
			headline = append(headline, peers)
		}
	}
	return all, headline
}
