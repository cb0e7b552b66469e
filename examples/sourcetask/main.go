// Command sourcetask copies a source into a topic exactly once, as Kafka Connect's source
// tasks do. Each transaction has some lines, and a record in a second topic with the position
// in the source. When a task is killed, the next one continues after the last committed line.
//
//	go run ./examples/sourcetask                          on an in-process cluster
//	go run ./examples/sourcetask -brokers host:9092,...   on your cluster
//
// task.go contains the application code. This file kills the first task and verifies the
// result.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
)

type config struct {
	brokers string
	lines   int
	batch   int
	keep    bool
}

// result is the result of a run.
type result struct {
	resumed int // the line at which the second task continued
	killed  int // lines of the first task's open transaction, when it was killed
	written int // lines in the topic, including aborted ones
	visible int
}

func main() {
	var cfg config
	flag.StringVar(&cfg.brokers, "brokers", "", "brokers as host:port,...; by default a cluster is started inside the process")
	flag.IntVar(&cfg.lines, "lines", 500, "number of lines in the source")
	flag.IntVar(&cfg.batch, "batch", 20, "number of lines in a transaction")
	flag.BoolVar(&cfg.keep, "keep", false, "do not delete the topics from -brokers")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	_, err := run(ctx, cfg, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "sourcetask:", err)
		os.Exit(2)
	}
}

var errKilled = errors.New("the task was killed")

// run copies the source with two tasks, the first of which is killed halfway.
// It returns an error if the topic differs from the source.
func run(ctx context.Context, cfg config, out io.Writer) (r result, err error) {
	cluster, err := examplekit.Open(ctx, cfg.brokers)
	if err != nil {
		return r, err
	}
	defer cluster.Close()
	name := examplekit.Unique("source")
	data, offsets := name+"-data", name+"-offsets"
	compact := "compact"
	err = errors.Join(
		cluster.CreateTopics(ctx, 1, nil, data),
		cluster.CreateTopics(ctx, 1, map[string]*string{"cleanup.policy": &compact}, offsets),
	)
	if err != nil {
		return r, err
	}
	if !cfg.keep {
		defer func() { err = errors.Join(err, cluster.DeleteTopics(context.WithoutCancel(ctx), data, offsets)) }()
	}

	t := task{
		id: name + "-0", source: readings(cfg.lines), batch: cfg.batch,
		data: data, offsets: offsets, committed: cluster.ReadCommitted,
	}
	var plug examplekit.Plug
	first := t
	first.brokers = append(cluster.Opts(), plug.Dialer())
	first.written = func(ctx context.Context, from, to int) error {
		if to <= cfg.lines/2 {
			return nil
		}
		r.killed = to - from
		err := first.producer.Flush(ctx)
		plug.Pull()
		return errors.Join(errKilled, err)
	}
	from, to, err := first.run(ctx)
	if !errors.Is(err, errKilled) {
		return r, fmt.Errorf("the first task was not killed: %w", err)
	}
	fmt.Fprintf(out, "task 1 copied %d lines, and was killed with %d more written but not committed\n", to-from, r.killed)
	second := t
	second.brokers = cluster.Opts()
	if r.resumed, to, err = second.run(ctx); err != nil {
		return r, err
	}
	fmt.Fprintf(out, "task 2 resumed after line %d and copied the other %d\n", r.resumed, to-r.resumed)

	visible, err := cluster.ReadResult(ctx, data)
	if err != nil {
		return r, err
	}
	written, err := cluster.ReadUncommitted(ctx, data)
	if err != nil {
		return r, err
	}
	r.visible, r.written = len(visible), len(written)
	for i, rec := range visible {
		if i >= len(t.source) || string(rec.Value) != t.source[i] {
			return r, fmt.Errorf("line %d of the topic is %q, which is not the source's", i, rec.Value)
		}
	}
	if r.visible != len(t.source) {
		return r, fmt.Errorf("the topic has %d lines, the source %d", r.visible, len(t.source))
	}
	fmt.Fprintf(out, "proof: the %d committed lines in the topic are those of the source, in order; %d more were written and aborted\n",
		r.visible, r.written-r.visible)
	return r, nil
}

// readings returns a source: an ordered, replayable sequence of lines.
func readings(n int) []string {
	lines := make([]string, n)
	for i := range lines {
		lines[i] = fmt.Sprintf("reading %d: %d.%d degrees", i, 15+i%9, i*7%10)
	}
	return lines
}
