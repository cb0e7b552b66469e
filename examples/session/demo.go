package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

const (
	orderCount = 3 * batchSize
	savedFile  = "prepared" // stands in for a database
)

// demo runs the application code. The first worker runs in a child process, which is killed as by
// kill -9. The committer and the successor run in the parent process.
type demo struct {
	cluster *examplekit.Cluster
	nc      *netclient.Client
	out     io.Writer
	prefix  string // of the topics, the group and the transactional IDs
	dir     string // has savedFile
	worker  worker
}

func openDemo(ctx context.Context, brokers, prefix, dir string, out io.Writer) (*demo, error) {
	cluster, err := examplekit.Open(ctx, brokers)
	if err != nil {
		return nil, err
	}
	nc, err := netclient.New(cluster.Opts()...)
	if err != nil {
		cluster.Close()
		return nil, err
	}
	w := worker{
		id: prefix + "-worker", group: prefix + "-shipping",
		orders: prefix + "-orders", shipments: prefix + "-shipments", claims: prefix + "-claims",
	}
	return &demo{cluster: cluster, nc: nc, out: out, prefix: prefix, dir: dir, worker: w}, nil
}

func (d *demo) close() {
	d.nc.Close()
	d.cluster.Close()
}

func (d *demo) show(ctx context.Context) error {
	shipments, err := d.placeOrders(ctx)
	if err != nil {
		return err
	}

	fmt.Fprintln(d.out, "1. A worker's share consumer and producer share one transaction.")
	if err := d.runUntilKilled(ctx); err != nil {
		return err
	}
	if err := d.verify(ctx, d.worker.shipments); err != nil {
		return err
	}
	d.sayf("read_committed consumers see no shipment yet")

	fmt.Fprintln(d.out, "2. A committer in another process resumes the transaction.")
	shipped, err := d.commitSaved(ctx)
	if err != nil {
		return err
	}
	d.sayf("it committed, and consumers now see %d shipments", shipped)

	fmt.Fprintln(d.out, "3. Kafka redelivers the dead worker's orders to its successor.")
	if err := d.runSuccessor(ctx, shipped); err != nil {
		return err
	}
	if err := d.verify(ctx, d.worker.shipments, shipments...); err != nil {
		return err
	}
	fmt.Fprintf(d.out, "Proof: each of the %d orders has exactly one shipment.\n", orderCount)
	return nil
}

// placeOrders writes the input, and returns the shipments that it must lead to.
func (d *demo) placeOrders(ctx context.Context) (shipments []string, _ error) {
	cl, err := kgo.NewClient(d.cluster.Opts()...)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	var orders []*kgo.Record
	for n := 1; n <= orderCount; n++ {
		orders = append(orders, &kgo.Record{Topic: d.worker.orders, Value: fmt.Append(nil, n)})
		shipments = append(shipments, fmt.Sprintf("shipment %d", n))
	}
	return shipments, cl.ProduceSync(ctx, orders...).FirstErr()
}

// runUntilKilled runs childMain in a new process.
func (d *demo) runUntilKilled(ctx context.Context) error {
	killed, err := child.Run(ctx, d.out, d.cluster.Brokers(), d.prefix, d.dir)
	if err == nil && !killed {
		return errors.New("worker 1 exited without being killed")
	}
	return err
}

// childMain runs a worker that is killed as soon as it has saved its first prepared transaction.
func childMain(ctx context.Context, brokers, prefix, dir string) error {
	log.SetOutput(os.Stdout) // the parent discards a killed child's stderr
	d, err := openDemo(ctx, brokers, prefix, dir, os.Stdout)
	if err != nil {
		return err
	}
	defer d.close()
	d.worker.onSkip = func(shareconsumer.Range) {}
	d.worker.handOff = func(_ context.Context, txn string, orders []*shareconsumer.Record) error {
		if err := os.WriteFile(filepath.Join(d.dir, savedFile), []byte(txn), 0o600); err != nil {
			return err
		}
		d.sayf("worker 1 acknowledged orders %s, wrote their shipments, and prepared the transaction", numbers(orders))
		d.sayf("it saved the transaction as a line of text, and was killed")
		child.Die()
		return nil
	}
	return d.worker.run(ctx, d.nc)
}

// commitSaved commits the killed worker's transaction, and returns the number of visible shipments.
func (d *demo) commitSaved(ctx context.Context) (shipped int, _ error) {
	saved, err := os.ReadFile(filepath.Join(d.dir, savedFile))
	if err != nil {
		return 0, err
	}
	if err := commit(ctx, d.nc, string(saved)); err != nil {
		return 0, err
	}
	shipments, err := d.cluster.ReadResult(ctx, d.worker.shipments)
	return len(shipments), err
}

// runSuccessor runs a worker with the same transactional ID until it has skipped or shipped each
// order. It must skip as many as are shipped already.
func (d *demo) runSuccessor(ctx context.Context, shipped int) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	left, skipped := orderCount, 0
	finish := func(orders int) {
		left -= orders
		if left <= 0 {
			stop()
		}
	}
	d.worker.onSkip = func(r shareconsumer.Range) {
		d.sayf("worker 2 skipped orders %d to %d, which are shipped already", r.First+1, r.Last+1) // order 1 has offset 0
		n := int(r.Last - r.First + 1)
		skipped += n
		finish(n)
	}
	d.worker.handOff = func(ctx context.Context, txn string, orders []*shareconsumer.Record) error {
		if err := commit(ctx, d.nc, txn); err != nil {
			return err
		}
		d.sayf("worker 2 prepared orders %s, and the committer committed them", numbers(orders))
		finish(len(orders))
		return nil
	}
	err := d.worker.run(ctx, d.nc)
	finished := left <= 0 && errors.Is(err, context.Canceled)
	if !finished {
		return fmt.Errorf("worker 2 stopped with %d orders left: %w", left, err)
	}
	if skipped != shipped {
		return fmt.Errorf("worker 2 skipped %d orders, want %d", skipped, shipped)
	}
	return nil
}

// verify checks that a topic has exactly these committed values, in any order.
func (d *demo) verify(ctx context.Context, topic string, want ...string) error {
	committed, err := d.cluster.ReadCommitted(ctx, topic)
	if err != nil {
		return err
	}
	var got []string
	for _, r := range committed {
		got = append(got, string(r.Value))
	}
	slices.Sort(got)
	want = slices.Sorted(slices.Values(want))
	if !slices.Equal(got, want) {
		return fmt.Errorf("topic %s has the committed records %q, want %q", topic, got, want)
	}
	return nil
}

func (d *demo) sayf(format string, args ...any) {
	fmt.Fprintf(d.out, "   "+format+"\n", args...)
}

func numbers(orders []*shareconsumer.Record) string {
	values := make([]string, 0, len(orders))
	for _, order := range orders {
		values = append(values, string(order.Value))
	}
	return strings.Join(values, ", ")
}
