// Command readprocesswrite counts words exactly once. The workers of a group read lines.
// Each transaction has the word counts of some lines, and their offsets or
// acknowledgements. One batch fails, and one worker is killed during a transaction.
// Finally, the program compares the counts with the text.
//
//	go run ./examples/readprocesswrite                          on an in-process cluster
//	go run ./examples/readprocesswrite -brokers host:9092,...   on your cluster
//	go run ./examples/readprocesswrite -source group            a consumer group and its offsets
//	go run ./examples/readprocesswrite -input FILE              your text; - is stdin
//
// The program uses a share group if the cluster supports share groups and transaction.version
// 2, and a consumer group otherwise. With -brokers, it creates a claim log for the share
// group. The in-process cluster supports KIP-1289 and needs none.
//
// The proof waits until the killed worker's transaction is aborted. With a share group on a
// stock broker that takes up to 21 s: the transaction's timeout, and the broker's next check.
//
// wordcount.go contains the application code, which uses txnloop. faults.go starts and kills
// the workers, output.go waits for their result, and proof.go verifies it.
package main

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"strings"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

//go:embed raven.txt
var raven string // by Edgar Allan Poe, 1845

type config struct {
	brokers string
	source  string // "share", "group", or empty to choose by cluster support
	input   string // a file's name, "-" for stdin, or empty for the poem
	workers int
	batch   int  // maximum lines per transaction
	fail    bool // one batch fails
	kill    bool // one worker is killed
	keep    bool // do not delete the topics
}

func main() {
	var cfg config
	flag.StringVar(&cfg.brokers, "brokers", "", "brokers as host:port,...; by default a cluster is started inside the process")
	flag.StringVar(&cfg.source, "source", "", "share or group; the default is share where the cluster allows it")
	flag.StringVar(&cfg.input, "input", "", "text file, or - for stdin; the default is a poem")
	flag.IntVar(&cfg.workers, "workers", 3, "members of the group")
	flag.IntVar(&cfg.batch, "batch", 3, "maximum number of lines in a transaction")
	flag.BoolVar(&cfg.fail, "fail", true, "make one batch fail")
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
	cfg          config
	cluster      *examplekit.Cluster
	lines        int64 // of the input
	progress     progress
	transactions int // that have committed output
	logf         func(format string, args ...any)
}

// run reads the text, lets the workers count the words, and checks the counts. It returns an
// error if they are wrong or could not be checked.
func run(ctx context.Context, cfg config, out io.Writer) (proof, error) {
	if cfg.source != "" && cfg.source != "share" && cfg.source != "group" {
		return proof{}, fmt.Errorf("-source must be share or group, not %q", cfg.source)
	}
	if cfg.workers < 1 || cfg.batch < 1 {
		return proof{}, errors.New("-workers and -batch must be at least 1")
	}
	lines, err := readLines(cfg.input)
	if err != nil {
		return proof{}, err
	}
	brokers := cfg.brokers
	if brokers == "" {
		own, err := txntest.Start(txntest.KIP1289(txntest.LocksHeld), txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{
			"group.share.heartbeat.interval.ms": "100", "group.share.session.timeout.ms": "1000", // detect a killed worker quickly
		})))
		if err != nil {
			return proof{}, err
		}
		defer own.Close()
		brokers = strings.Join(own.ListenAddrs(), ",")
	}
	cluster, err := examplekit.Open(ctx, brokers)
	if err != nil {
		return proof{}, err
	}
	defer cluster.Close()
	return runOn(ctx, cluster, cfg, lines, out)
}

func runOn(ctx context.Context, cluster *examplekit.Cluster, cfg config, lines []string, out io.Writer) (proof, error) {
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
	a := &app{cfg: cfg, cluster: cluster, lines: int64(len(lines)), logf: log.New(out, "", 0).Printf, job: job{
		name: name, in: name + "-lines", out: name + "-counts", batch: cfg.batch, shared: shared,
	}}
	partitions := int32(6)
	if a.shared {
		// All members of a share group read from one partition. With several, each
		// member would get some, and those of a killed member would be idle until its
		// session timeout, 45 s.
		partitions = 1
	}
	// The output has one partition, so that each transaction leaves one marker to count.
	topics := []string{a.in, a.out}
	if err := errors.Join(cluster.CreateTopics(ctx, partitions, nil, a.in), cluster.CreateTopics(ctx, 1, nil, a.out)); err != nil {
		return proof{}, err
	}
	if !cfg.keep {
		defer func() {
			if err := cluster.DeleteTopics(context.WithoutCancel(ctx), topics...); err != nil {
				a.logf("cleanup   %v", err)
			}
		}()
	}
	if err := a.load(ctx, lines); err != nil {
		return proof{}, fmt.Errorf("writing the input: %w", err)
	}
	a.logf("input     %d lines in topic %s, read by a %s group", len(lines), a.in, map[bool]string{true: "share", false: "consumer"}[a.shared])
	if a.shared && cfg.brokers != "" {
		a.claimLog = name + "-claims"
		topics = append(topics, a.claimLog)
		a.logf("claims    in topic %s, so that no line is committed twice", a.claimLog)
	}
	words := 0
	for _, n := range count(strings.Join(lines, "\n")) {
		words += n
	}
	if err := a.work(ctx, words); err != nil {
		return proof{}, err
	}
	return a.prove(ctx, lines)
}

// load writes the lines to the partitions round-robin.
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

// readsShared reports whether to use a share group, based on -source and cluster support.
func readsShared(ctx context.Context, nc *netclient.Client, source string) (bool, error) {
	if source == "group" {
		return false, nil
	}
	ok, err := nc.Supports(ctx, netclient.ShareGroups)
	if ok {
		ok, err = nc.Supports(ctx, netclient.TransactionsV2)
	}
	if err == nil && !ok && source == "share" {
		err = errors.New("-source share needs Kafka 4.2 or later, with share groups and transaction.version 2")
	}
	return ok, err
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
