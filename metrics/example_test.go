package metrics_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/metrics"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txntest"
)

// This example commits one transaction, and prints the counter of transactions by outcome.
func Example() {
	cluster, err := txntest.Start(txntest.SeedTopics(1, "orders"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	brokers := cluster.ListenAddrs()

	collector := metrics.New(nil)
	nc, err := netclient.New(kgo.SeedBrokers(brokers...), netclient.WithHooks(collector))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer nc.Close()
	if err := commitOrder(context.Background(), nc); err != nil {
		fmt.Println(err)
		return
	}

	for _, s := range collector.Gather() {
		if s.Name == "ktxn.transactions" {
			fmt.Println(s.Name, s.Labels, s.Value)
		}
	}
	// Output:
	// ktxn.transactions [aborted] 0
	// ktxn.transactions [committed] 1
	// ktxn.transactions [empty] 0
	// ktxn.transactions [unknown] 0
}

// commitOrder commits one transaction.
func commitOrder(ctx context.Context, nc *netclient.Client) error {
	p, err := producer.NewTransactional(nc, "shop-0", kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return err
	}
	defer p.Close(ctx)
	if err := errors.Join(p.Initialize(ctx), p.Begin(ctx)); err != nil {
		return err
	}
	p.Produce(ctx, kgo.StringRecord("two coffees"), nil)
	return p.Commit(ctx)
}
