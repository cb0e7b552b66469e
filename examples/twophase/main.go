// Command twophase writes transfers to Kafka and to a journal, both or neither, even if its
// process is killed between the two phases. The journal is a file that simulates a database.
// It stores the identity of Kafka's transaction with each transfer, and a transfer in the
// journal is decided. If Kafka aborts its transaction, as at the timeout, the next process redoes it.
//
//	go run ./examples/twophase                          on an in-process cluster
//	go run ./examples/twophase -brokers host:9092,...   on your cluster
//
// bank.go contains the application code, which runs in child processes. This file starts and
// kills them and verifies the result.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/child"
)

type config struct {
	brokers  string
	twoPhase bool
	keep     bool
	topic    string // this field and the following ones are passed to the bank's processes
	id       string
	journal  string
	upTo     int
	dieAfter int // the step of the last transfer after which the process is killed; 0: never
}

// result is the result of a run.
type result struct {
	journal []int // transfers in the journal
	visible []int // transfers in the topic, for read_committed readers
	written int   // records in the topic
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := command(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "twophase:", err)
		os.Exit(2)
	}
}

func command(ctx context.Context, args []string, out io.Writer) error {
	bank := len(args) > 0 && args[0] == "bank"
	if bank {
		args = args[1:]
	}
	var cfg config
	fs := flag.NewFlagSet("twophase", flag.ContinueOnError)
	fs.StringVar(&cfg.brokers, "brokers", "", "brokers as host:port,...; by default a cluster is started inside the process")
	fs.BoolVar(&cfg.twoPhase, "2pc", false, "use transactions without a timeout (KIP-939); the brokers must allow it")
	fs.BoolVar(&cfg.keep, "keep", false, "do not delete the topic from -brokers")
	fs.StringVar(&cfg.topic, "topic", "", "internal: the bank's topic")
	fs.StringVar(&cfg.id, "id", "", "internal: the bank's transactional ID")
	fs.StringVar(&cfg.journal, "journal", "", "internal: the bank's journal file")
	fs.IntVar(&cfg.upTo, "upto", 0, "internal: the last transfer to make")
	fs.IntVar(&cfg.dieAfter, "die", 0, "internal: the step of the last transfer after which the bank dies")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if bank {
		return work(ctx, cfg, out)
	}
	_, err := run(ctx, cfg, out)
	return err
}

// work is the bank's process.
func work(ctx context.Context, cfg config, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	logf := func(format string, args ...any) { fmt.Fprintf(out, format+"\n", args...) }
	b := &bank{id: cfg.id, topic: cfg.topic, journal: cfg.journal, twoPhase: cfg.twoPhase, logf: logf}
	b.after = func(step, transfer int) {
		if step == cfg.dieAfter && transfer == cfg.upTo {
			logf("bank: transfer %d is prepared in Kafka and %s; killed", transfer,
				map[int]string{prepared: "not in the journal", decided: "in the journal"}[step])
			child.Die()
		}
	}
	return b.work(ctx, strings.Split(cfg.brokers, ","), cfg.upTo)
}

// run runs the bank's process three times. It returns an error if the journal and the topic
// have different transfers.
func run(ctx context.Context, cfg config, out io.Writer) (r result, err error) {
	cluster, err := examplekit.Open(ctx, cfg.brokers)
	if err != nil {
		return r, err
	}
	defer cluster.Close()
	if err := cluster.NeedKafka30(ctx, "to identify the transaction that a killed process has prepared"); err != nil {
		return r, err
	}
	dir, err := os.MkdirTemp("", "twophase")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir)
	cfg.id = examplekit.Unique("bank")
	cfg.topic, cfg.journal = cfg.id+"-transfers", filepath.Join(dir, "journal")
	if err := cluster.CreateTopics(ctx, 1, nil, cfg.topic); err != nil {
		return r, err
	}
	if !cfg.keep {
		defer func() { err = errors.Join(err, cluster.DeleteTopics(context.WithoutCancel(ctx), cfg.topic)) }()
	}
	// The first process leaves a transfer that must be committed, the second one
	// a transfer that must be aborted.
	for _, life := range []struct{ upTo, dieAfter int }{{3, decided}, {6, prepared}, {7, 0}} {
		killed, err := child.Run(ctx, out, "bank", "-brokers", cluster.Brokers(), "-topic", cfg.topic,
			"-id", cfg.id, "-journal", cfg.journal, "-2pc="+strconv.FormatBool(cfg.twoPhase),
			"-upto", strconv.Itoa(life.upTo), "-die", strconv.Itoa(life.dieAfter))
		if err != nil {
			return r, err
		}
		if killed != (life.dieAfter > 0) {
			return r, fmt.Errorf("the bank's process was killed: %t; it should have been: %t", killed, !killed)
		}
		visible, err := cluster.ReadCommitted(ctx, cfg.topic)
		if err != nil {
			return r, err
		}
		fmt.Fprintf(out, "  its process has exited; %d transfers are visible in Kafka\n", len(visible))
	}
	return verify(ctx, cluster, cfg, out)
}

func verify(ctx context.Context, cluster *examplekit.Cluster, cfg config, out io.Writer) (r result, err error) {
	entries, err := readJournal(cfg.journal)
	if err != nil {
		return r, err
	}
	for _, e := range entries {
		r.journal = append(r.journal, e.Transfer)
	}
	visible, err := cluster.ReadCommitted(ctx, cfg.topic)
	if err != nil {
		return r, err
	}
	for _, rec := range visible {
		n, err := strconv.Atoi(string(rec.Value))
		if err != nil {
			return r, err
		}
		r.visible = append(r.visible, n)
	}
	written, err := cluster.ReadUncommitted(ctx, cfg.topic)
	if err != nil {
		return r, err
	}
	r.written = len(written)
	if !slices.Equal(r.journal, r.visible) {
		return r, fmt.Errorf("the journal has the transfers %v, Kafka has %v", r.journal, r.visible)
	}
	fmt.Fprintf(out, "proof: the journal and Kafka have the same transfers, %v; %d of the %d records in the topic was aborted\n",
		r.journal, r.written-len(r.visible), r.written)
	return r, nil
}
