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
	invoice    = "invoice 1"
	savedFile  = "prepared" // stands in for a database
)

// demo runs the application code. The first worker and the writer run in child processes, which
// are killed as by kill -9. The successor and the committer run in the parent process.
type demo struct {
	cluster  *examplekit.Cluster
	nc       *netclient.Client
	out      io.Writer
	prefix   string // of the topics, the group and the transactional IDs
	dir      string // has savedFile
	worker   worker
	invoices string // the writer's topic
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
	return &demo{cluster: cluster, nc: nc, out: out, prefix: prefix, dir: dir, worker: w, invoices: prefix + "-invoices"}, nil
}

func (d *demo) close() {
	d.nc.Close()
	d.cluster.Close()
}

func (d *demo) showSharedSession(ctx context.Context) error {
	fmt.Fprintln(d.out, "1. A share consumer and a producer share one session.")
	want, err := d.placeOrders(ctx)
	if err != nil {
		return err
	}
	if err := d.runUntilKilled(ctx, "worker"); err != nil {
		return err
	}
	if err := d.runSuccessor(ctx); err != nil {
		return err
	}
	aborted, err := d.verify(ctx, d.worker.shipments, want...)
	if err != nil {
		return err
	}
	d.sayf("proof: each of the %d orders has exactly one shipment; %d more were written and aborted", orderCount, aborted)
	return nil
}

func (d *demo) showResume(ctx context.Context) error {
	fmt.Fprintln(d.out, "2. One process prepares a transaction, and another resumes it.")
	if err := d.runUntilKilled(ctx, "writer"); err != nil {
		return err
	}
	if _, err := d.verify(ctx, d.invoices); err != nil {
		return err
	}
	d.sayf("read_committed consumers see no invoice yet")
	saved, err := os.ReadFile(filepath.Join(d.dir, savedFile))
	if err != nil {
		return err
	}
	if err := commit(ctx, d.nc, string(saved)); err != nil {
		return err
	}
	d.sayf("the committer resumed the saved transaction and committed it")
	if _, err := d.verify(ctx, d.invoices, invoice); err != nil {
		return err
	}
	d.sayf("proof: the invoice is visible exactly once")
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
func (d *demo) runUntilKilled(ctx context.Context, role string) error {
	killed, err := child.Run(ctx, d.out, role, d.cluster.Brokers(), d.prefix, d.dir)
	if err == nil && !killed {
		return fmt.Errorf("the %s exited without being killed", role)
	}
	return err
}

func childMain(ctx context.Context, role, brokers, prefix, dir string) error {
	log.SetOutput(os.Stdout) // the parent discards a killed child's stderr
	d, err := openDemo(ctx, brokers, prefix, dir, os.Stdout)
	if err != nil {
		return err
	}
	defer d.close()
	if role == "worker" {
		return d.workAndDie(ctx)
	}
	return d.prepareAndDie(ctx)
}

// workAndDie kills the process in the worker's second transaction.
func (d *demo) workAndDie(ctx context.Context) error {
	hasCommitted := false
	d.worker.afterCommit = func(orders []*shareconsumer.Record) {
		d.sayf("worker 1 committed orders %s", numbers(orders))
		hasCommitted = true
	}
	d.worker.beforeCommit = func(orders []*shareconsumer.Record) {
		if hasCommitted {
			d.sayf("worker 1 wrote shipments for orders %s, and was killed before the commit", numbers(orders))
			child.Die()
		}
	}
	return d.worker.run(ctx, d.nc)
}

// runSuccessor runs a worker with the same transactional ID until no order is left.
func (d *demo) runSuccessor(ctx context.Context) error {
	shipped, err := d.cluster.ReadCommitted(ctx, d.worker.shipments)
	if err != nil {
		return err
	}
	left := orderCount - len(shipped)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	d.worker.beforeCommit = func([]*shareconsumer.Record) {}
	d.worker.afterCommit = func(orders []*shareconsumer.Record) {
		d.sayf("worker 2 committed orders %s", numbers(orders))
		left -= len(orders)
		if left <= 0 {
			stop()
		}
	}
	err = d.worker.run(ctx, d.nc)
	finished := left <= 0 && errors.Is(err, context.Canceled)
	if !finished {
		return fmt.Errorf("worker 2 stopped with %d orders left: %w", left, err)
	}
	return nil
}

func (d *demo) prepareAndDie(ctx context.Context) error {
	r := &kgo.Record{Topic: d.invoices, Value: []byte(invoice)}
	return prepare(ctx, d.nc, d.prefix+"-writer", r, func(txn string) error {
		if err := os.WriteFile(filepath.Join(d.dir, savedFile), []byte(txn), 0o600); err != nil {
			return err
		}
		d.sayf("the writer prepared a transaction with an invoice, saved it to a file, and was killed")
		child.Die()
		return nil
	})
}

// verify checks that a topic has exactly these committed values, in any order. It returns the
// number of the topic's other records, whose transactions are aborted or open.
func (d *demo) verify(ctx context.Context, topic string, want ...string) (uncommitted int, _ error) {
	committed, err := d.cluster.ReadCommitted(ctx, topic)
	if err != nil {
		return 0, err
	}
	var got []string
	for _, r := range committed {
		got = append(got, string(r.Value))
	}
	slices.Sort(got)
	want = slices.Sorted(slices.Values(want))
	if !slices.Equal(got, want) {
		return 0, fmt.Errorf("topic %s has the committed records %q, want %q", topic, got, want)
	}
	all, err := d.cluster.ReadUncommitted(ctx, topic)
	return len(all) - len(committed), err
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
