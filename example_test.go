package ktxn_test

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// A loop writes exactly one bill for each order. An in-process cluster stands in for Kafka.
func Example() {
	ctx, stop := context.WithCancel(context.Background()) // a service uses signal.NotifyContext
	defer stop()
	cluster, err := txntest.Start(txntest.SeedTopics(1, "orders", "bills"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	brokers := cluster.ListenAddrs()
	if err := placeOrder(ctx, brokers, "two coffees"); err != nil {
		fmt.Println(err)
		return
	}

	nc, err := netclient.New(kgo.SeedBrokers(brokers...))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer nc.Close()
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("billing", []string{"orders"}),
		func(ctx context.Context, tx *txnloop.Tx, orders []*kgo.Record) error {
			for _, o := range orders {
				tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: billFor(o)}, nil)
			}
			stop() // ends the example: Run commits this call and returns
			return nil
		})
	if err != nil {
		fmt.Println(err)
		return
	}
	if err := loop.Run(ctx); err != nil {
		fmt.Println(err)
		return
	}

	bills, err := cluster.ReadCommitted(context.Background(), "bills")
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, bill := range bills {
		fmt.Printf("%s\n", bill.Value)
	}
	// Output: bill for two coffees
}

func billFor(order *kgo.Record) []byte { return fmt.Appendf(nil, "bill for %s", order.Value) }

func placeOrder(ctx context.Context, brokers []string, order string) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return err
	}
	defer cl.Close()
	return cl.ProduceSync(ctx, kgo.StringRecord(order)).FirstErr()
}
