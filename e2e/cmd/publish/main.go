// Command publish runs a publisher on a Kafka of three nodes, and compares the result of each call with what kgo
// reads. By default, nodes are frozen, cut off and killed. With -outage, one partition accepts no records instead.
//
//	go run ./e2e/cmd/publish -duration 10m
//	go run ./e2e/cmd/publish -duration 2m -outage offline
//
// It exits with status 1 if a call reported a wrong result, or if fewer than 99% of the calls for other partitions
// succeeded within 2 s during the outage. It needs Java 17 and Maven.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/ktxn/ktxn/e2e/torture"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// goalPercent is how many of the calls for other partitions must be timely during an outage.
const goalPercent = 99

var (
	duration   = flag.Duration("duration", 2*time.Minute, "duration of the faults or of the outage")
	rate       = flag.Int("rate", 200, "calls a second")
	tv0        = flag.Bool("tv0", false, "run with transaction.version 0")
	roundTrip  = flag.Duration("round-trip", 2*time.Millisecond, "network round trip of clients and replicas")
	seed       = flag.Uint64("seed", 0, "random seed; 0 picks one")
	quiet      = flag.Bool("quiet", false, "print the summary only")
	rest       = flag.Duration("rest", 5*time.Second, "without -outage: time with all nodes up before the next freeze, cut or kill")
	faultEvery = flag.Duration("faults", time.Second, "without -outage: interval between network faults; negative disables them")
	outage     = flag.String("outage", "", "what happens to one partition: offline, below-min-isr or raised-min-isr")
	sickShare  = flag.Float64("sick-share", 0.2, "with -outage: fraction of the calls that write to the sick partition")
	deadline   = flag.Duration("deadline", 2*time.Second, "with -outage: timeout of each call; 0 means none")
	margin     = flag.Duration("margin", 20*time.Second, "with -outage: how long calls arrive before it, and after the recovery")
)

func main() {
	flag.Parse()
	if err := checkFlags(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func checkFlags() error {
	outages := []torture.Sickness{"", torture.Offline, torture.BelowMinISR, torture.RaisedMinISR}
	switch {
	case !slices.Contains(outages, torture.Sickness(*outage)):
		return errors.New("-outage must be offline, below-min-isr or raised-min-isr")
	case *rate <= 0:
		return errors.New("-rate must be positive")
	case *sickShare < 0, *sickShare >= 1:
		return errors.New("-sick-share must be at least 0 and less than 1")
	}
	return nil
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	spec := torture.Spec(kafkatest.Default)
	if *tv0 {
		spec.TransactionVersion = 0
	}
	c, err := kafkatest.Start(ctx, spec)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.SetRoundTrip(*roundTrip); err != nil {
		return err
	}
	fmt.Println(c.Spec())
	if *outage != "" {
		return runOutage(ctx, c)
	}
	cfg := torture.Config{Duration: *duration, Rest: *rest, FaultEvery: *faultEvery, Seed: *seed, Log: logf}
	report, err := torture.Publish(ctx, c, cfg, *rate)
	fmt.Print(report)
	return err
}

func runOutage(ctx context.Context, c *kafkatest.Cluster) error {
	report, err := torture.PublishInOutage(ctx, c, torture.OutageConfig{
		Sickness:  torture.Sickness(*outage),
		Duration:  *duration,
		Margin:    *margin,
		Rate:      *rate,
		SickShare: *sickShare,
		Timeout:   *deadline,
		Seed:      *seed,
		Log:       logf,
	})
	fmt.Print(report)
	hasStayedSick := report.Recovered.Calls > 0 && report.Recovered.Committed == 0
	switch {
	case err != nil:
		return err
	case hasStayedSick:
		return errors.New("no call for the sick partition succeeded after its recovery")
	case report.Healthy.TimelyPercent() < goalPercent:
		return fmt.Errorf("fewer than %d%% of the calls for other partitions succeeded within %v", goalPercent, torture.TimelyLimit)
	}
	return nil
}

func logf(format string, args ...any) {
	if !*quiet {
		fmt.Fprintf(os.Stderr, "%s  %s\n", time.Now().UTC().Format("15:04:05.000"), fmt.Sprintf(format, args...))
	}
}
