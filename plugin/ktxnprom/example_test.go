package ktxnprom_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/plugin/ktxnprom"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txntest"
)

// This example commits one transaction, and prints the counter of transactions by outcome. A service
// would serve the registry with promhttp.HandlerFor instead.
func Example() {
	cluster, err := txntest.Start(txntest.SeedTopics(1, "orders"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	brokers := cluster.ListenAddrs()

	registry := prometheus.NewRegistry()
	nc, err := netclient.New(kgo.SeedBrokers(brokers...), netclient.WithHooks(ktxnprom.New(registry)))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer nc.Close()
	if err := commitOrder(context.Background(), nc); err != nil {
		fmt.Println(err)
		return
	}

	families, err := registry.Gather()
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, family := range families {
		if family.GetName() == "ktxn_transactions_total" {
			for _, m := range family.GetMetric() {
				fmt.Println(m.GetLabel()[0].GetValue(), m.GetCounter().GetValue())
			}
		}
	}
	// Output:
	// aborted 0
	// committed 1
	// empty 0
	// unknown 0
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
