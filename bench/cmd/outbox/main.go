// Command outbox measures the outbox's relay and the inbox beside their plain counterparts, on PostgreSQL
// and a Kafka that it starts. It prints Markdown tables.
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
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
)

type config struct {
	rows, brokers, profile string
	against, results       string
	rounds                 int
	scale                  float64
	warmUp                 time.Duration
	replicated             bool
	list, crowded          bool
}

func main() {
	log.SetFlags(log.Ltime)
	var cfg config
	flag.StringVar(&cfg.rows, "rows", "", "take only the rows whose names match `regexp`")
	flag.BoolVar(&cfg.list, "list", false, "print the names of the chosen rows, and measure nothing")
	flag.IntVar(&cfg.rounds, "rounds", 10, "rounds of each row")
	flag.Float64Var(&cfg.scale, "scale", 1, "multiply the numbers of records and the idle time by this `factor`")
	flag.DurationVar(&cfg.warmUp, "warm-up", 30*time.Second, "how long to warm up the broker")
	flag.StringVar(&cfg.brokers, "brokers", "", "use the Kafka at `host:port,...` instead of starting one")
	flag.BoolVar(&cfg.replicated, "replicated", false, "start three Kafka nodes with a round trip of 2 ms, instead of one node")
	flag.StringVar(&cfg.profile, "profile", "", "write a CPU profile of ktxn for each round into `directory`; this slows ktxn down")
	flag.StringVar(&cfg.against, "against", "", "compare each row with ktxn as of `commit`, instead of its usual peer")
	flag.StringVar(&cfg.results, "results", "", "also write the results to `file`, in the format of bench/run; not with -crowded")
	flag.BoolVar(&cfg.crowded, "crowded", false, "instead of the usual rows, measure latency beside waiting and dead rows, once each on PostgreSQL and MariaDB")
	flag.Parse()

	var err error
	if spec := os.Getenv(relayVariable); spec != "" {
		err = serveRelay(spec)
	} else if spec := os.Getenv(trialVariable); spec != "" {
		err = serveTrial(spec)
	} else {
		err = run(cfg)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "outbox:", err)
		os.Exit(1)
	}
}

func run(cfg config) error {
	rows, err := chooseRows(cfg)
	if err != nil {
		return err
	}
	if cfg.list {
		for _, r := range rows {
			fmt.Printf("%-22s %s\n", r.name, r.title)
		}
		return nil
	}
	if cfg.profile != "" {
		if err := os.MkdirAll(cfg.profile, 0o750); err != nil {
			return err
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl-C does not wait for the cleanup
	if cfg.against != "" {
		dir, err := os.MkdirTemp("", "ktxn-bench-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		if err := replacePeers(ctx, rows, cfg, dir); err != nil {
			return err
		}
	}
	s, err := startServers(ctx, dbtest.Postgres, cfg)
	if err != nil {
		return err
	}
	defer s.close()
	if err := warmUp(ctx, s, cfg); err != nil {
		return fmt.Errorf("warm-up: %w", err)
	}
	if cfg.crowded {
		return measureCrowds(ctx, s.brokers, rows)
	}
	return measureRows(ctx, s, rows, cfg)
}

func measureRows(ctx context.Context, s *servers, rows []row, cfg config) (failed error) {
	var results []result.Row
	var idleTable string
	for _, r := range rows {
		log.Println(r.title)
		var err error
		if r.idleFor > 0 {
			idleTable, err = measureIdle(ctx, s, r.idleFor)
		} else if measured, rowErr := r.measure(ctx, s, cfg.profile); rowErr == nil {
			measured.Sides[1].IsEarlier = cfg.against != ""
			results = append(results, measured)
		} else {
			err = rowErr
		}
		if err != nil {
			log.Printf("%s FAILED: %v", r.name, err)
			failed = errors.Join(failed, fmt.Errorf("%s: %w", r.name, err))
		}
		if ctx.Err() != nil {
			break
		}
	}
	fmt.Print(result.Table(results), idleTable)
	if idleTable != "" {
		results = append(results, result.Row{Name: "idle", Metric: result.Printed, Markdown: idleTable})
	}
	if cfg.results != "" {
		failed = errors.Join(failed, result.Write(cfg.results, results))
	}
	return errors.Join(failed, context.Cause(ctx))
}

func chooseRows(cfg config) ([]row, error) {
	pattern, err := regexp.Compile(cfg.rows)
	switch {
	case err != nil:
		return nil, fmt.Errorf("-rows: %w", err)
	case flag.NArg() > 0:
		return nil, fmt.Errorf("unexpected argument %q: choose rows with -rows", flag.Arg(0))
	case cfg.crowded && (cfg.against != "" || cfg.profile != "" || cfg.results != ""):
		return nil, errors.New("-crowded cannot be combined with -against, -profile or -results")
	case cfg.replicated && cfg.brokers != "":
		return nil, errors.New("-replicated cannot be combined with -brokers")
	case cfg.rounds < 1:
		return nil, errors.New("-rounds must be at least 1")
	case !(cfg.scale >= 0.01 && cfg.scale <= 2): // beyond that, the longest trial could time out
		return nil, errors.New("-scale must be from 0.01 to 2")
	}
	rows := allRows(cfg.scale)
	if cfg.crowded {
		rows = crowdedRows(cfg.scale)
	}
	rows = slices.DeleteFunc(rows, func(r row) bool { return !pattern.MatchString(r.name) })
	if len(rows) == 0 {
		return nil, fmt.Errorf("no row matches %q: -list prints their names", cfg.rows)
	}
	for i := range rows {
		rows[i].rounds = cfg.rounds
	}
	return rows, nil
}

// warmUp makes the JVM compile both paths. Small batches give it the most requests.
func warmUp(ctx context.Context, s *servers, cfg config) error {
	log.Println("warming up")
	rows := 10_000
	if cfg.replicated {
		rows = 2000 // a batch takes many times as long
	}
	for end := time.Now().Add(cfg.warmUp); time.Now().Before(end); {
		for _, kind := range []relayKind{ktxnRelay, plainRelay} {
			if _, err := drain(kind, 50, rows).run(ctx, s, ""); err != nil {
				return err
			}
		}
	}
	return nil
}

// measure runs the sides in turn. Their order alternates, so that neither always inherits the other's
// leftovers.
func (r row) measure(ctx context.Context, s *servers, profiles string) (result.Row, error) {
	measured := result.Row{Name: r.name, Title: r.title, Metric: r.metric, Sides: []result.Side{{Name: "ktxn"}, {Name: r.peer}}}
	if r.database != "" {
		var err error
		if s, err = startServers(ctx, r.database, config{brokers: strings.Join(s.brokers, ",")}); err != nil {
			return measured, err
		}
		defer s.close()
	}
	trials := r.trials[:]
	if r.otherPeer != nil {
		trials = append(trials, r.otherPeer)
		measured.Sides = append(measured.Sides, result.Side{Name: r.peer})
	}
	for round := range r.rounds {
		for turn := range trials {
			side, profile := (round+turn)%len(trials), ""
			if side == 0 && profiles != "" {
				profile = filepath.Join(profiles, fmt.Sprintf("%s.%d", strings.ReplaceAll(r.name, "/", "-"), round+1))
			}
			sample, err := trials[side].run(ctx, s, profile)
			if err != nil {
				return measured, fmt.Errorf("%s, round %d: %w", measured.Sides[side].Name, round+1, err)
			}
			measured.Sides[side].Samples = append(measured.Sides[side].Samples, sample)
		}
	}
	if err := measured.Validate(); err != nil {
		return measured, err
	}
	return withFastestPeer(measured), nil
}

// withFastestPeer keeps only the peer with the highest median rate.
func withFastestPeer(r result.Row) result.Row {
	fastest := slices.MaxFunc(r.Sides[1:], func(a, b result.Side) int { return cmp.Compare(r.Rate(a), r.Rate(b)) })
	r.Sides = []result.Side{r.Sides[0], fastest}
	return r
}
