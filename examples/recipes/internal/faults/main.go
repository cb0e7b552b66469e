//go:build unix

// Command faults runs a hand-written recipe, as published, on three real Kafka nodes. It kills, freezes and cuts off
// the recipe's processes and the nodes. It fails if an order has no bill or several, if a process exits by itself, or if
// one of the faults has not happened. The workers of a share group are first restarted ten times during one outage,
// and Kafka must drop orders at its default delivery limit. Run it in the module of the recipes:
//
//	go run ./internal/faults -recipe sharehandoff -duration 5m
//
// With -redo, the recipe writercommitter gets a transaction timeout of 5 s, and its committers are often down for longer.
// The run then also fails unless they have redone twenty batches.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/internal/wait"
)

// recipe says how to run a package of the module.
type recipe struct {
	store      string // the value of -store within the run's directory, or "" if the recipe has no committer
	shareGroup string // or "" if the recipe has none
	redoes     bool   // its committers redo aborted transactions, so they need names
	newInput   func(*run) input
}

var recipes = map[string]recipe{
	"shareworker":     {shareGroup: "shared-billing", newInput: newOrders},
	"consumergroup":   {newInput: newOrders},
	"sharehandoff":    {store: ".", shareGroup: "shared-billing", newInput: newOrders},
	"writercommitter": {store: "batches.db", redoes: true, newInput: newBatches},
}

var workerNames = []string{"a", "b"}

// run is one recipe on its own cluster.
type run struct {
	recipe

	forcesRedos bool

	name     string
	dir      string // has the program, its store and the processes' logs
	version  string // of Kafka
	duration time.Duration
	seed     uint64
	cluster  *kafkatest.Cluster
	faults   tally

	committers, workers []*process
}

func main() {
	var r run
	flag.StringVar(&r.name, "recipe", "", "shareworker, consumergroup, sharehandoff or writercommitter")
	flag.BoolVar(&r.forcesRedos, "redo", false, "make saved transactions time out; only for writercommitter")
	flag.StringVar(&r.version, "version", kafkatest.Version(), "the release of Kafka")
	flag.DurationVar(&r.duration, "duration", 5*time.Minute, "how long the faults continue; one of each kind takes about 4m")
	flag.Uint64Var(&r.seed, "seed", rand.Uint64(), "the seed of the faults' order and lengths")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := r.run(ctx)
	stop()
	if err != nil {
		log.Printf("FAILED with -seed %d; the logs are in %s: %v", r.seed, r.dir, err)
		os.Exit(1)
	}
	_ = os.RemoveAll(r.dir) // a temporary directory
}

func (r *run) run(ctx context.Context) (err error) {
	r.recipe = recipes[r.name]
	if r.newInput == nil {
		return fmt.Errorf("there is no recipe %q", r.name)
	}
	if r.forcesRedos && !r.redoes {
		return fmt.Errorf("the recipe %s redoes no transactions", r.name)
	}
	r.dir, err = os.MkdirTemp("", "ktxn-"+r.name)
	if err != nil {
		return err
	}
	if out, err := exec.CommandContext(ctx, "go", "build", "-o", r.program(), "./"+r.name).CombinedOutput(); err != nil {
		return fmt.Errorf("building the recipe: %w\n%s", err, out)
	}
	spec := kafkatest.ThreeNodes()
	spec.Version = r.version
	spec.Proxied = true
	r.cluster, err = kafkatest.Start(ctx, spec)
	if err != nil {
		return err
	}
	defer r.cluster.Close()
	for _, topic := range []string{"orders", "bills", "bad-orders"} {
		if err := r.cluster.CreateTopic(ctx, topic, 6); err != nil {
			return err
		}
	}

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	defer r.killAll()
	err = r.disturbAndCheck(ctx, fail)
	return errors.Join(context.Cause(ctx), err)
}

func (r *run) program() string { return filepath.Join(r.dir, r.name) }

func (r *run) storePath() string { return filepath.Join(r.dir, r.store) }

// disturbAndCheck starts the processes, which call fail if they exit by themselves.
func (r *run) disturbAndCheck(ctx context.Context, fail func(error)) (err error) {
	in := r.newInput(r)
	if err := r.startAll(ctx, in, fail); err != nil {
		return err
	}
	if r.forcesRedos {
		if err := recordRedos(ctx, r.storePath()); err != nil {
			return err
		}
	}
	var passed readback.Passed
	if r.shareGroup != "" {
		if passed, err = r.restartInOutage(ctx, in); err != nil {
			return err
		}
	}
	if err := r.disturbAll(ctx, in); err != nil {
		return err
	}

	log.Print("the faults have ended")
	if err := awaitOutput(ctx, r.cluster, in.values()); err != nil {
		return err
	}
	for _, p := range r.processes() {
		if err := p.interrupt(ctx); err != nil {
			return err
		}
	}
	bills, err := checkOutput(ctx, r.cluster, in.values())
	if err != nil {
		return err
	}
	log.Printf("%s: each of %d orders has one bill or dead letter, after %v", r.name, len(in.values()), &r.faults)
	if r.shareGroup != "" {
		err = checkDrops(passed, in, bills)
	}
	if r.forcesRedos {
		err = checkRedos(ctx, r.storePath())
	}
	return errors.Join(err, r.faults.check(len(r.committers) > 0, r.scheduleOf))
}

// disturbAll feeds the workers, and gives the nodes and each process their faults, for the run's duration.
func (r *run) disturbAll(ctx context.Context, in input) error {
	group, ctx := errgroup.WithContext(ctx)
	until := time.Now().Add(r.duration)
	group.Go(func() error { return in.feed(ctx, until) })
	group.Go(func() error { return r.disturb(ctx, &nodes{cluster: r.cluster}, r.scheduleOf(node), 0, until) })
	for i, p := range r.processes() {
		group.Go(func() error { return r.disturb(ctx, p, r.scheduleOf(p.role), uint64(i+1), until) })
	}
	return group.Wait()
}

// startAll starts the committers first, since one of them creates the store.
func (r *run) startAll(ctx context.Context, in input, fail func(error)) error {
	start := func(role, name string, args ...string) (*process, error) {
		if r.store != "" {
			args = append(args, "-store", r.storePath())
		}
		if role == worker || r.redoes {
			args = append(args, "-name", name)
		}
		if r.forcesRedos {
			args = append(args, "-timeout", shortTimeout.String())
		}
		p, err := newProcess(r, role, name, args, fail)
		if err != nil {
			return nil, err
		}
		return p, p.start()
	}
	for i := 0; i < 2 && r.store != ""; i++ {
		p, err := start(committer, fmt.Sprint(i), "-committer")
		if err != nil {
			return err
		}
		r.committers = append(r.committers, p)
		for !in.isReady(ctx) {
			if !wait.Sleep(ctx, 100*time.Millisecond) {
				return context.Cause(ctx)
			}
		}
	}
	for _, name := range workerNames {
		p, err := start(worker, name)
		if err != nil {
			return err
		}
		r.workers = append(r.workers, p)
	}
	return nil
}

// processes returns the workers before the committers, which is the order in which to stop them.
func (r *run) processes() []*process { return slices.Concat(r.workers, r.committers) }

func (r *run) killAll() {
	for _, p := range r.processes() {
		p.kill()
		p.network.close()
	}
}
