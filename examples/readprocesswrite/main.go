// Command readprocesswrite counts words exactly once. The workers of a group read lines.
// Each transaction has the word counts of some lines, and their offsets or
// acknowledgements. One transaction fails, and one worker is killed during a transaction.
// In the end the program compares the counts with the text.
//
//	go run ./examples/readprocesswrite                          on a cluster inside the process
//	go run ./examples/readprocesswrite -brokers host:9092,...   on yours
//	go run ./examples/readprocesswrite -source group            a consumer group and its offsets
//	go run ./examples/readprocesswrite -input FILE              your text; - is stdin
//
// A share group reads if the cluster has share groups and transaction.version 2, and
// otherwise a consumer group. On -brokers the share group has a claim log, which the
// program creates. The cluster inside the process needs none: it has KIP-1289.
//
// worker.go shows how it is done, with group.go or share.go. This file starts and
// kills the workers, and proof.go proves the result.
package main

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/examplekit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

//go:embed raven.txt
var raven string // by Edgar Allan Poe, 1845

type config struct {
	brokers string
	source  string // "share", "group", or empty for what the cluster can
	input   string // a file's name, "-" for stdin, or empty for the poem
	workers int
	batch   int  // lines in a transaction at most
	fail    bool // one batch fails
	kill    bool // one worker is killed
	keep    bool // leave the topics
}

func main() {
	var cfg config
	flag.StringVar(&cfg.brokers, "brokers", "", "brokers as host:port,...; by default a cluster is started inside the process")
	flag.StringVar(&cfg.source, "source", "", "share or group; the default is share where the cluster allows it")
	flag.StringVar(&cfg.input, "input", "", "text file, or - for stdin; the default is a poem")
	flag.IntVar(&cfg.workers, "workers", 3, "members of the group")
	flag.IntVar(&cfg.batch, "batch", 3, "maximum number of lines in a transaction")
	flag.BoolVar(&cfg.fail, "fail", true, "let one batch fail")
	flag.BoolVar(&cfg.kill, "kill", true, "kill one worker in the middle of a transaction")
	flag.BoolVar(&cfg.keep, "keep", false, "do not delete the topics from -brokers")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	_, err := run(ctx, cfg, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "readprocesswrite:", err)
		os.Exit(2)
	}
}

// app is a run of the program.
type app struct {
	job
	cluster *examplekit.Cluster
}

// run reads the text, lets the workers count the words, and checks the counts. It returns an
// error if they are wrong or could not be checked.
func run(ctx context.Context, cfg config, out io.Writer) (proof, error) {
	if cfg.source != "" && cfg.source != "share" && cfg.source != "group" {
		return proof{}, fmt.Errorf("-source must be share or group, not %q", cfg.source)
	}
	lines, err := readLines(cfg.input)
	if err != nil {
		return proof{}, err
	}
	cluster, err := examplekit.Open(ctx, cfg.brokers)
	if err != nil {
		return proof{}, err
	}
	defer cluster.Close()
	nc, err := netclient.New(cluster.Opts()...)
	if err != nil {
		return proof{}, err
	}
	defer nc.Close()
	shared, err := readsShared(ctx, nc, cfg.source)
	if err != nil {
		return proof{}, err
	}
	name := examplekit.Unique("wordcount")
	a := &app{cluster: cluster, job: job{
		name: name, in: name + "-lines", out: name + "-counts", batch: cfg.batch, shared: shared,
		progress: newProgress(len(lines), cfg.fail, cfg.kill),
		say:      func(format string, args ...any) { fmt.Fprintf(out, format+"\n", args...) },
	}}
	partitions := int32(6)
	if a.shared {
		// All members of a share group read from one partition. Of several, each
		// member would get some, and those of a killed member would be idle until its
		// session timeout, 45 s.
		partitions = 1
	}
	topics := []string{a.in, a.out}
	if err := cluster.CreateTopics(ctx, partitions, nil, topics...); err != nil {
		return proof{}, err
	}
	if !cfg.keep {
		defer func() {
			if err := cluster.DeleteTopics(context.WithoutCancel(ctx), topics...); err != nil {
				a.say("cleanup   %v", err)
			}
		}()
	}
	if err := a.load(ctx, lines); err != nil {
		return proof{}, fmt.Errorf("writing the input: %w", err)
	}
	a.say("input     %d lines in topic %s, read by a %s group", len(lines), a.in, map[bool]string{true: "share", false: "consumer"}[a.shared])
	if a.shared && cfg.brokers != "" {
		a.claimLog = name + "-claims"
		if err := shareconsumer.CreateClaimLog(ctx, nc, a.claimLog, nil); err != nil {
			return proof{}, err
		}
		topics = append(topics, a.claimLog)
		a.say("claims    in topic %s, so that no line is committed twice", a.claimLog)
	}
	if a.shared {
		if err := shareconsumer.SetGroupConfig(ctx, nc, name, map[string]string{"share.auto.offset.reset": "earliest"}); err != nil {
			return proof{}, err
		}
	}
	if err := a.work(ctx, cfg.workers); err != nil {
		return proof{}, err
	}
	return a.prove(ctx, lines)
}

// load writes the lines, in turn to each partition.
func (a *app) load(ctx context.Context, lines []string) error {
	cl, err := kgo.NewClient(append(a.cluster.Opts(),
		kgo.DefaultProduceTopic(a.in), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	records := make([]*kgo.Record, len(lines))
	for i, line := range lines {
		records[i] = kgo.StringRecord(line)
	}
	return cl.ProduceSync(ctx, records...).FirstErr()
}

// readsShared reports whether a share group reads the lines, by -source and by what the cluster has.
func readsShared(ctx context.Context, nc *netclient.Client, source string) (bool, error) {
	if source == "group" {
		return false, nil
	}
	ok, err := nc.Supports(ctx, netclient.ShareGroups)
	if ok {
		ok, err = nc.Supports(ctx, netclient.TransactionsV2)
	}
	if err == nil && !ok && source == "share" {
		err = errors.New("-source share needs a cluster with share groups and transaction.version 2")
	}
	return ok, err
}

// work runs the workers until every line is committed. It replaces one that is killed, as a
// process manager would restart the process.
func (a *app) work(ctx context.Context, workers int) error {
	group, ctx := errgroup.WithContext(ctx)
	for i := range workers {
		group.Go(func() error {
			for {
				if err := a.workOnce(ctx, i); !errors.Is(err, errKilled) {
					return err
				}
			}
		})
	}
	return group.Wait()
}

// workOnce runs one worker, and lets it fail or kills it if progress says so.
func (a *app) workOnce(ctx context.Context, number int) error {
	var plug examplekit.Plug
	w := &worker{job: &a.job, number: number, brokers: append(a.cluster.Opts(), plug.Dialer())}
	w.written = func(ctx context.Context, lines int) error {
		switch a.progress.fate() {
		case fails:
			return errors.New("a deliberate failure in the middle of the transaction")
		case dies:
			if err := w.producer.Flush(ctx); err != nil {
				return err
			}
			plug.Pull()
			w.say("worker %d  killed in the middle of a transaction: counts of %d lines written, neither committed nor aborted", number, lines)
			return errKilled
		}
		return nil
	}
	defer w.free()
	defer plug.Pull() // runs before free, so that a killed worker sends nothing when it is closed
	return w.run(ctx)
}

func readLines(input string) ([]string, error) {
	var r io.Reader = strings.NewReader(raven)
	switch input {
	case "":
	case "-":
		r = os.Stdin
	default:
		f, err := os.Open(input)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		r = f
	}
	var lines []string
	scan := bufio.NewScanner(r)
	scan.Buffer(nil, 1<<20)
	for scan.Scan() {
		if line := strings.TrimSpace(scan.Text()); line != "" {
			lines = append(lines, line)
		}
	}
	if err := scan.Err(); err != nil {
		return nil, err
	}
	if len(lines) == 0 {
		return nil, errors.New("the input has no lines")
	}
	return lines, nil
}
