// Command sharesink copies one topic into another with the workers of a share group, and
// changes each record. The first worker is killed, and the second one copies the rest. In the
// end there is one record for each input record: in the output topic, or in the dead letter
// topic if the input could not be read.
//
//	go run ./examples/sharesink                          on an in-process cluster
//	go run ./examples/sharesink -brokers host:9092,...   on your cluster
//
// The workers copy exactly once with a claim log, which the program creates. On a cluster with
// transaction.version below 2 they copy at least once, and the program only checks that no
// record is missing.
//
// mirror.go contains the application code. killed.go kills a worker, log.go keeps the expected
// failures out of the log, and this file verifies the result.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

type options struct {
	brokers string
	orders  int
	keep    bool
}

// result is the result of a run.
type result struct {
	exact       bool // exactly once, or at least once
	killed      int  // orders that the first worker wrote and did not commit
	written     int  // records in the output topic, committed or not
	visible     int
	deadLetters int
	duplicates  int // copies beyond the first: 0 if exact
}

func main() {
	var opts options
	flag.StringVar(&opts.brokers, "brokers", "", "brokers as host:port,...; by default a cluster is started inside the process")
	flag.IntVar(&opts.orders, "orders", 500, "number of records to copy")
	flag.BoolVar(&opts.keep, "keep", false, "do not delete the topics from -brokers")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	_, err := run(ctx, opts, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "sharesink:", err)
		os.Exit(2)
	}
}

// run copies the orders with two workers, the first of which is killed. It returns an error if
// the copy is wrong.
func run(ctx context.Context, opts options, out io.Writer) (r result, err error) {
	brokers := opts.brokers
	if brokers == "" {
		embedded, err := txntest.Start()
		if err != nil {
			return r, err
		}
		defer embedded.Close()
		brokers = strings.Join(embedded.ListenAddrs(), ",")
	}
	cluster, err := examplekit.Open(ctx, brokers)
	if err != nil {
		return r, err
	}
	defer cluster.Close()
	nc, err := netclient.New(append(cluster.Opts(), kgo.WithLogger(&workerLog{}))...)
	if err != nil {
		return r, err
	}
	defer nc.Close()
	if ok, err := nc.Supports(ctx, netclient.ShareGroups); !ok {
		return r, cmp.Or(err, errors.New("this example needs share groups: Kafka 4.2 or later, or 4.1 with share.version 1"))
	}
	name := examplekit.Unique("sharesink")
	m := &mirror{name: name, input: name + "-orders", output: name + "-cents", deadLetters: name + "-unreadable", claims: name + "-claims"}
	topics := []string{m.input, m.output, m.deadLetters}
	// One partition is enough for any number of workers: they share its records.
	if err := cluster.CreateTopics(ctx, 1, nil, topics...); err != nil {
		return r, err
	}
	if opts.brokers != "" && !opts.keep {
		defer func() {
			err = errors.Join(err, cluster.DeleteTopics(context.WithoutCancel(ctx), topics...))
		}()
	}
	if err := write(ctx, cluster, m.input, opts.orders); err != nil {
		return r, err
	}
	fmt.Fprintf(out, "every twentieth order has the price %q on purpose, and goes to the dead letter topic\n", badPrice)
	cfg, exact, err := m.configure(ctx, nc)
	if err != nil {
		return r, err
	}
	r.exact = exact
	if exact {
		topics = append(topics, m.claims)
	}

	if r.killed, err = m.workAndDie(ctx, cfg, opts.orders/2, cluster.Opts()); err != nil {
		return r, err
	}
	byFirst, err := cluster.ReadUncommitted(ctx, m.output)
	if err != nil {
		return r, err
	}
	if err := m.finish(ctx, nc, cfg, cluster, opts.orders); err != nil {
		return r, err
	}
	if exact {
		if r.killed, err = m.aborted(ctx, cluster, byFirst); err != nil {
			return r, err
		}
	}
	fmt.Fprintf(out, "worker 1 was killed when it had written %d orders that were not committed\n", r.killed)
	fmt.Fprintln(out, "worker 2 took over, copied the rest and stopped")
	return prove(ctx, cluster, m, opts.orders, r, out)
}

// write writes orders, of which every twentieth cannot be read.
func write(ctx context.Context, cluster *examplekit.Cluster, topic string, n int) error {
	cl, err := kgo.NewClient(append(cluster.Opts(), kgo.DefaultProduceTopic(topic))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	var rs []*kgo.Record
	for i := range n {
		rs = append(rs, &kgo.Record{Key: fmt.Append(nil, i), Value: []byte(order(i))})
	}
	return cl.ProduceSync(ctx, rs...).FirstErr()
}

const badPrice = "a gift"

func order(i int) string {
	if i%20 == 7 {
		return badPrice
	}
	return fmt.Sprintf("%d.%02d", i, i%100)
}

// finish runs a worker until each order is copied.
func (m *mirror) finish(ctx context.Context, nc *netclient.Client, cfg sharesink.Config, cluster *examplekit.Cluster, orders int) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() {
		defer stop() // nothing is left to wait for if the worker fails
		done <- work(ctx, nc, cfg, func() sharesink.Task { return &task{output: m.output} })
	}()
	err := examplekit.Await(ctx, "orders are not copied", func() (int64, error) {
		got, err := m.effects(ctx, cluster)
		return int64(orders - len(got)), err
	})
	stop()
	return errors.Join(err, <-done)
}

// aborted returns how many of these output records were never committed.
func (m *mirror) aborted(ctx context.Context, cluster *examplekit.Cluster, written []*kgo.Record) (int, error) {
	visible, err := cluster.ReadResult(ctx, m.output)
	committed := make(map[int64]bool)
	for _, r := range visible {
		committed[r.Offset] = true
	}
	return len(slices.DeleteFunc(written, func(r *kgo.Record) bool { return committed[r.Offset] })), err
}

// effects returns how often each order's key is in the output and among the dead
// letters, as a read_committed consumer sees them.
func (m *mirror) effects(ctx context.Context, cluster *examplekit.Cluster) (map[string]int, error) {
	got := make(map[string]int)
	for _, topic := range []string{m.output, m.deadLetters} {
		rs, err := cluster.ReadCommitted(ctx, topic)
		if err != nil {
			return nil, err
		}
		for _, rec := range rs {
			got[string(rec.Key)]++
		}
	}
	return got, nil
}

// prove compares output and dead letters with the input.
func prove(ctx context.Context, cluster *examplekit.Cluster, m *mirror, orders int, r result, out io.Writer) (result, error) {
	visible, err := cluster.ReadResult(ctx, m.output)
	if err != nil {
		return r, err
	}
	deadLetters, err := cluster.ReadResult(ctx, m.deadLetters)
	if err != nil {
		return r, err
	}
	written, err := cluster.ReadUncommitted(ctx, m.output)
	if err != nil {
		return r, err
	}
	r.visible, r.deadLetters, r.written = len(visible), len(deadLetters), len(written)
	seen := make(map[string]int)
	for _, rec := range append(visible, deadLetters...) {
		seen[string(rec.Key)]++
	}
	for i := range orders {
		switch n := seen[strconv.Itoa(i)]; {
		case n == 0:
			return r, fmt.Errorf("order %d is lost", i)
		case n > 1 && r.exact:
			return r, fmt.Errorf("order %d has %d effects", i, n)
		default:
			r.duplicates += n - 1
		}
	}
	for _, rec := range visible {
		var i int
		if _, err := fmt.Sscan(string(rec.Key), &i); err != nil {
			return r, fmt.Errorf("the output has a key %q", rec.Key)
		}
		if want, err := cents(order(i)); err != nil || want != string(rec.Value) {
			return r, fmt.Errorf("order %d is copied as %q", i, rec.Value)
		}
	}
	if !r.exact {
		fmt.Fprintf(out, "proof: none of %d orders is lost; %d were copied again (this Kafka has transaction.version below 2)\n", orders, r.duplicates)
		return r, nil
	}
	fmt.Fprintf(out, "proof: each of %d orders has exactly one effect: %d are in the output, %d among the dead letters; %d more records were written and aborted\n",
		orders, r.visible, r.deadLetters, r.written-r.visible)
	return r, nil
}
