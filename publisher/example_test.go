package publisher_test

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// This example commits an order together with its payment. A service creates one publisher,
// and calls Publish from all of its request handlers.
func Example() {
	cluster, err := txntest.Start(txntest.InMemory(), txntest.SeedTopics(1, "orders", "payments"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	nc, err := cluster.NewClient() // for Kafka, use netclient.New(kgo.SeedBrokers(...))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer nc.Close()

	ctx := context.Background()
	pub, err := publisher.New(nc, "checkout-a")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer pub.Close(ctx)
	if err := pub.Initialize(ctx); err != nil {
		fmt.Println(err)
		return
	}

	order := &kgo.Record{Topic: "orders", Value: []byte("one cake")}
	payment := &kgo.Record{Topic: "payments", Value: []byte("12 euros")}
	err = pub.Publish(ctx, order, payment)
	switch {
	case err == nil:
		fmt.Println("committed at offsets", order.Offset, "and", payment.Offset)
	case txnsession.IsNotCommitted(err):
		fmt.Println("not committed, so a retry is safe:", err)
	default:
		fmt.Println("both records may be committed:", err)
	}
	// Output: committed at offsets 0 and 0
}
