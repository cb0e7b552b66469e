package shareconsumer_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// This example acknowledges each record individually. A released record is redelivered, to
// this member or another. Kafka drops it after five deliveries, so do not release records to
// wait out an outage: set AutoRenew, and retry them with Batch.Rewind.
func ExampleConsumer() {
	cluster, nc, err := paintShop("red", "green", "blue")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	defer nc.Close()

	ctx := context.Background()
	c, err := shareconsumer.New(nc, "painters", shareconsumer.Topics("paint"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer c.Close(ctx) // releases unacknowledged records
	for done := 0; done < 3; {
		batch, err := c.Poll(ctx, 10)
		if err != nil {
			fmt.Println(err)
			return
		}
		for _, r := range batch.Records {
			if string(r.Value) == "green" && r.DeliveryCount() == 1 {
				r.Ack(kgo.AckRelease) // not now
				continue
			}
			fmt.Println(string(r.Value))
			r.Ack(kgo.AckAccept)
			done++
		}
	}
	results, err := c.FlushAcks(ctx)
	fmt.Println(errors.Join(err, results.FirstErr()))
	// Unordered output:
	// red
	// blue
	// green
	// <nil>
}

// paintShop starts an in-process cluster with records in the topic paint.
func paintShop(paints ...string) (*txntest.Cluster, *netclient.Client, error) {
	cluster, err := txntest.Start(txntest.SeedTopics(1, "paint"))
	if err != nil {
		return nil, nil, err
	}
	nc, err := cluster.NewClient()
	if err == nil {
		err = fillPaintShop(cluster, nc, paints)
	}
	if err != nil {
		cluster.Close()
	}
	return cluster, nc, err
}

func fillPaintShop(cluster *txntest.Cluster, nc *netclient.Client, paints []string) error {
	ctx := context.Background()
	cl, err := kgo.NewClient(append(cluster.Opts(), kgo.DefaultProduceTopic("paint"))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for _, p := range paints {
		if err := cl.ProduceSync(ctx, kgo.StringRecord(p)).FirstErr(); err != nil {
			return err
		}
	}
	return nil
}
