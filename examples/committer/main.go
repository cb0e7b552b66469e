// Command committer commits transactions that another process has prepared, as Flink's
// committer does. One process writes records, prepares the transactions, stores their
// identities in a file, and is killed. Another process commits them all. It takes over
// none of the writer's transactional IDs, and redoes any transaction that has timed out.
//
//	go run ./examples/committer                          on an in-process cluster
//	go run ./examples/committer -brokers host:9092,...   on your cluster
//
// writer.go and commit.go contain the application code; each runs in its own process. This
// file starts the processes and verifies the result.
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
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/netclient"
)

type config struct {
	brokers string
	txns    int
	keep    bool
	topic   string // this field and the following ones are passed to the child processes
	prefix  string // of the transactional IDs
	file    string
}

// result is the result of a run.
type result struct {
	before  int // visible records after the writer's process
	after   int // visible records after the committer's process
	written int // all records
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := command(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "committer:", err)
		os.Exit(2)
	}
}

func command(ctx context.Context, args []string, out io.Writer) error {
	name := ""
	if len(args) > 0 && args[0] != "" && args[0][0] != '-' {
		name, args = args[0], args[1:]
	}
	var cfg config
	fs := flag.NewFlagSet("committer", flag.ContinueOnError)
	fs.StringVar(&cfg.brokers, "brokers", "", "brokers as host:port,...; by default a cluster is started inside the process")
	fs.IntVar(&cfg.txns, "n", 200, "number of transactions")
	fs.BoolVar(&cfg.keep, "keep", false, "do not delete the topic from -brokers")
	fs.StringVar(&cfg.topic, "topic", "", "internal: the topic, for child processes")
	fs.StringVar(&cfg.prefix, "prefix", "", "internal: the transactional ID prefix, for child processes")
	fs.StringVar(&cfg.file, "file", "", "internal: the file of prepared transactions, for child processes")
	if err := fs.Parse(args); err != nil {
		return err
	}
	switch name {
	case "":
		_, err := run(ctx, cfg, out)
		return err
	case "write":
		return writeAndDie(ctx, cfg, out)
	case "commit":
		return commit(ctx, strings.Split(cfg.brokers, ","), cfg.prefix, cfg.file, out)
	}
	return fmt.Errorf("no such command: %s", name)
}

// writeAndDie is the writer's process.
func writeAndDie(ctx context.Context, cfg config, out io.Writer) error {
	nc, err := netclient.New(kgo.SeedBrokers(strings.Split(cfg.brokers, ",")...))
	if err != nil {
		return err
	}
	defer nc.Close()
	if err := write(ctx, nc, cfg.topic, cfg.prefix, cfg.file, cfg.txns); err != nil {
		return err
	}
	fmt.Fprintf(out, "writer %d: prepared and stored %d transactions, prepared one more, and was killed\n", os.Getpid(), cfg.txns)
	child.Die()
	return nil
}

// run runs the two processes one after the other, and reads the topic after each. It returns
// an error if the wrong records are visible.
func run(ctx context.Context, cfg config, out io.Writer) (r result, err error) {
	cluster, err := examplekit.Open(ctx, cfg.brokers)
	if err != nil {
		return r, err
	}
	defer cluster.Close()
	if err := cluster.NeedKafka30(ctx, "to identify and list the transactions of another process"); err != nil {
		return r, err
	}
	dir, err := os.MkdirTemp("", "committer")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir)
	cfg.prefix = examplekit.Unique("sink")
	cfg.topic, cfg.file = cfg.prefix+"-out", filepath.Join(dir, "prepared")
	if err := cluster.CreateTopics(ctx, 4, nil, cfg.topic); err != nil {
		return r, err
	}
	if !cfg.keep {
		defer func() { err = errors.Join(err, cluster.DeleteTopics(context.WithoutCancel(ctx), cfg.topic)) }()
	}
	process := func(name string) (killed bool, err error) {
		return child.Run(ctx, out, name, "-brokers", cluster.Brokers(), "-n", strconv.Itoa(cfg.txns),
			"-topic", cfg.topic, "-prefix", cfg.prefix, "-file", cfg.file)
	}

	killed, err := process("write")
	if err != nil {
		return r, err
	}
	if !killed {
		return r, errors.New("the writer exited without being killed")
	}
	visible, err := cluster.ReadCommitted(ctx, cfg.topic)
	if err != nil {
		return r, err
	}
	r.before = len(visible)
	fmt.Fprintf(out, "the writer is dead: read_committed readers see %d records\n", r.before)

	if killed, err = process("commit"); err != nil {
		return r, err
	}
	if killed {
		return r, errors.New("the committer was killed")
	}
	if visible, err = cluster.ReadCommitted(ctx, cfg.topic); err != nil {
		return r, err
	}
	written, err := cluster.ReadUncommitted(ctx, cfg.topic)
	if err != nil {
		return r, err
	}
	r.after, r.written = len(visible), len(written)
	seen := make(map[string]int)
	for _, rec := range visible {
		seen[string(rec.Value)]++
	}
	for i := range cfg.txns {
		for j := range perTxn {
			if n := seen[valueOf(i, j)]; n != 1 {
				return r, fmt.Errorf("record %d of transaction %d is visible %d times", j, i, n)
			}
		}
	}
	if r.before != 0 || r.after != cfg.txns*perTxn {
		return r, fmt.Errorf("%d and %d records were visible, want 0 and %d", r.before, r.after, cfg.txns*perTxn)
	}
	fmt.Fprintf(out, "proof: each of the %d records of %d transactions is visible once; the %d records of the transaction that was never stored are not visible\n",
		r.after, cfg.txns, r.written-r.after)
	return r, nil
}
