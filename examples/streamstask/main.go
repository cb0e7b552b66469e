// Command streamstask is a stream processing task with a state store, as in Kafka Streams. It
// reads words and counts them in the store. Each transaction contains the store's changelog
// records and the input offsets for many words. The task does not track whether a transaction
// is open: it checks the session's state.
//
//	go run ./examples/streamstask                          on an in-process cluster
//	go run ./examples/streamstask -brokers host:9092,...   on your cluster
//
// Processing fails once, and the task is killed and restarted once. task.go contains the
// application code. This file injects the failures and verifies the result.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
)

type config struct {
	brokers string
	words   int
	every   int
	keep    bool
}

// result is the result of a run.
type result struct {
	failures, kills int
	written         int // changes of the store in its changelog
	visible         int
	counts          map[string]int
}

func main() {
	var cfg config
	flag.StringVar(&cfg.brokers, "brokers", "", "brokers as host:port,...; by default a cluster is started inside the process")
	flag.IntVar(&cfg.words, "words", 1000, "number of words in the input")
	flag.IntVar(&cfg.every, "every", 40, "number of records in a transaction")
	flag.BoolVar(&cfg.keep, "keep", false, "do not delete the topics from -brokers")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	_, err := run(ctx, cfg, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "streamstask:", err)
		os.Exit(2)
	}
}

// run lets the task count the words. It returns an error if the counts are wrong.
func run(ctx context.Context, cfg config, out io.Writer) (r result, err error) {
	cluster, err := examplekit.Open(ctx, cfg.brokers)
	if err != nil {
		return r, err
	}
	defer cluster.Close()
	app := examplekit.Unique("counts")
	input, changelog := app+"-words", app+"-store-changelog"
	compact := "compact"
	err = errors.Join(
		cluster.CreateTopics(ctx, 1, nil, input),
		cluster.CreateTopics(ctx, 1, map[string]*string{"cleanup.policy": &compact}, changelog),
	)
	if err != nil {
		return r, err
	}
	if !cfg.keep {
		defer func() { err = errors.Join(err, cluster.DeleteTopics(context.WithoutCancel(ctx), input, changelog)) }()
	}
	want, err := load(ctx, cluster, input, cfg.words)
	if err != nil {
		return r, err
	}

	for err = errKilled; errors.Is(err, errKilled); { // as a process manager would restart it
		var plug examplekit.Plug
		t := &task{
			brokers: append(cluster.Opts(), plug.Dialer()), app: app, input: input, changelog: changelog,
			end: int64(cfg.words), every: cfg.every, committed: cluster.ReadCommitted,
			logf: func(format string, args ...any) { fmt.Fprintf(out, format+"\n", args...) },
		}
		t.processed = func(ctx context.Context, rec *kgo.Record) error {
			switch {
			case rec.Offset == int64(cfg.words/3) && r.failures == 0:
				r.failures++
				return errors.New("processing failed")
			case rec.Offset == int64(cfg.words*2/3) && r.kills == 0:
				r.kills++
				if err := t.producer.Flush(ctx); err != nil {
					return err
				}
				plug.Pull()
				t.logf("task: killed at offset %d with %d records in the open transaction", rec.Offset, t.since)
				return errKilled
			}
			return nil
		}
		err = t.run(ctx)
	}
	if err != nil {
		return r, err
	}

	visible, err := cluster.ReadResult(ctx, changelog)
	if err != nil {
		return r, err
	}
	written, err := cluster.ReadUncommitted(ctx, changelog)
	if err != nil {
		return r, err
	}
	r.visible, r.written = len(visible), len(written)
	if r.counts, err = replay(visible); err != nil {
		return r, err
	}
	if !maps.Equal(r.counts, want) {
		return r, fmt.Errorf("the changelog's counts are %v, those of the input %v", r.counts, want)
	}
	if r.visible != cfg.words {
		return r, fmt.Errorf("%d words made %d committed changes", cfg.words, r.visible)
	}
	fmt.Fprintf(out, "proof: the store's counts match the %d words of the input; %d changes were written, %d of them aborted\n",
		cfg.words, r.written, r.written-r.visible)
	return r, nil
}

// load writes the input and returns the expected counts.
func load(ctx context.Context, cluster *examplekit.Cluster, topic string, n int) (map[string]int, error) {
	vocabulary := []string{"session", "begin", "commit", "abort", "epoch", "fence", "marker"}
	cl, err := kgo.NewClient(append(cluster.Opts(), kgo.DefaultProduceTopic(topic))...)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	want := make(map[string]int)
	records := make([]*kgo.Record, n)
	for i := range records {
		word := vocabulary[(i*i+i/3)%len(vocabulary)]
		want[word]++
		records[i] = kgo.StringRecord(word)
	}
	return want, cl.ProduceSync(ctx, records...).FirstErr()
}
