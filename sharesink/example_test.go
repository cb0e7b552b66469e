package sharesink_test

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

// printer is a task that prints records. It stops the worker after the last one, to end the example.
type printer struct {
	left int
	stop context.CancelFunc
}

func (*printer) Start(context.Context, sharesink.TaskContext) error { return nil }

func (p *printer) Put(_ context.Context, rs []*shareconsumer.Record) error {
	for _, r := range rs {
		fmt.Printf("%s\n", r.Value)
	}
	if p.left -= len(rs); p.left <= 0 {
		p.stop()
	}
	return nil
}

func (*printer) Stop(context.Context) error { return nil }

func ExampleWorker() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	cluster, err := txntest.Start(txntest.SeedTopics(1, "orders"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	nc, err := cluster.NewClient()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer nc.Close()
	if err := write(ctx, cluster, "two coffees", "one cake"); err != nil {
		fmt.Println(err)
		return
	}

	newTask := func() sharesink.Task { return &printer{left: 2, stop: stop} }
	w, err := sharesink.New(nc, sharesink.Config{Group: "printers", Topics: []string{"orders"}}, newTask)
	if err != nil {
		fmt.Println(err)
		return
	}
	err = w.Run(ctx)
	fmt.Println(err)
	// Output:
	// two coffees
	// one cake
	// <nil>
}

func write(ctx context.Context, cluster *txntest.Cluster, orders ...string) error {
	cl, err := kgo.NewClient(append(cluster.Opts(), kgo.DefaultProduceTopic("orders"))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	var rs []*kgo.Record
	for _, o := range orders {
		rs = append(rs, kgo.StringRecord(o))
	}
	return cl.ProduceSync(ctx, rs...).FirstErr()
}
