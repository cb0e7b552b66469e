// Command outage measures txnloop's heap and CPU time while every handler call fails, and while the
// loop catches up. It uses a simulated clock and an in-memory cluster, so it needs no broker.
//
// It exits with status 1 if the heap exceeds its bound, or a record is not committed exactly once.
package main

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"testing"
	"testing/synctest"
	"time"
)

const mib = 1 << 20

type config struct {
	partitions, concurrency, minutes int
	backlog, rate, size              int
	heapProfile                      string
}

func main() {
	runtime.MemProfileRate = profileRate
	var cfg config
	flag.IntVar(&cfg.partitions, "partitions", 0, "number of partitions; 0 runs with 10 and 1000")
	flag.IntVar(&cfg.concurrency, "concurrency", 0, "concurrent calls; 0 runs with 1 and 64")
	flag.IntVar(&cfg.minutes, "minutes", 0, "length of the outage; 0 runs with 1 and 10")
	flag.IntVar(&cfg.backlog, "backlog", 200_000, "records in the input at the start")
	flag.IntVar(&cfg.rate, "rate", 100, "records per second that arrive during the outage")
	flag.IntVar(&cfg.size, "size", 1000, "bytes per record, at least 8")
	profile := flag.String("cpuprofile", "", "write a CPU profile to this file")
	flag.StringVar(&cfg.heapProfile, "memprofile", "", "write a heap profile to this file at the end of each outage")
	flag.Parse()
	if min(cfg.backlog, cfg.rate) < 0 || cfg.size < 8 {
		fmt.Fprintln(os.Stderr, "-backlog and -rate must not be negative, and -size must be at least 8")
		os.Exit(2)
	}
	// synctest needs a *testing.T.
	testing.Main(func(_, _ string) (bool, error) { return true, nil }, []testing.InternalTest{{Name: "outage", F: func(t *testing.T) {
		t.Helper()
		if *profile != "" {
			f, err := os.Create(*profile)
			check(t, err)
			defer f.Close()
			check(t, pprof.StartCPUProfile(f))
			defer pprof.StopCPUProfile()
		}
		run(t, cfg)
	}}}, nil, nil)
}

func or(n int, all ...int) []int {
	if n > 0 {
		return []int{n}
	}
	return all
}

func run(t *testing.T, cfg config) {
	t.Helper()
	fmt.Println("| partitions | concurrency | minutes | records | failed calls | heap in outage, MiB | heap in catch-up, MiB | bound, MiB | CPU in outage, s | CPU in catch-up, s | catch-up, simulated s |")
	fmt.Println("|---|---|---|---|---|---|---|---|---|---|---|")
	partitions, concurrencies, minutes := or(cfg.partitions, 10, 1000), or(cfg.concurrency, 1, 64), or(cfg.minutes, 1, 10)
	for _, cfg.partitions = range partitions {
		for _, cfg.concurrency = range concurrencies {
			for _, cfg.minutes = range minutes {
				var r result
				synctest.Test(t, func(t *testing.T) { r = simulate(t, cfg) })
				fmt.Printf("| %d | %d | %d | %d | %d | %d | %d | %d | %.2f | %.2f | %.0f |\n", cfg.partitions, cfg.concurrency, cfg.minutes,
					r.records, r.failedCalls, r.outage.heap/mib, r.catchUp.heap/mib, bound/mib,
					r.outage.cpu.Seconds(), r.catchUp.cpu.Seconds(), r.catchUp.took.Seconds())
				if peak := max(r.outage.heap, r.catchUp.heap); peak > bound {
					t.Errorf("%+v: a heap of %d MiB exceeds the bound of %d MiB", cfg, peak/mib, bound/mib)
				}
			}
		}
	}
}

func (c config) outage() time.Duration { return time.Duration(c.minutes) * time.Minute }

// bound is the formula of docs/reference/txnloop-concurrency.md for the default buffer, one broker and batches of a
// megabyte. It allows 2 MiB for a call.
const bound = (2*64 + 2 + 4 + 2) * mib

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
