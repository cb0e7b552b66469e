package txnloop_test

import (
	"bytes"
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func Example() {
	check := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	ctx, stop := context.WithCancel(context.Background()) // in a service: signal.NotifyContext
	defer stop()
	cluster, err := txntest.Start(txntest.SeedTopics(1, "words", "shouts"))
	check(err)
	defer cluster.Close()
	input, err := kgo.NewClient(cluster.Opts()...)
	check(err)
	defer input.Close()
	check(input.ProduceSync(ctx, &kgo.Record{Topic: "words", Value: []byte("once")}).FirstErr())

	nc, err := cluster.NewClient() // in a service: netclient.New
	check(err)
	defer nc.Close()
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("shouters", []string{"words"}),
		func(ctx context.Context, tx *txnloop.Tx, words []*kgo.Record) error {
			for _, w := range words {
				tx.Produce(ctx, &kgo.Record{Topic: "shouts", Value: bytes.ToUpper(w.Value)}, nil)
			}
			stop() // Run still commits this call
			return nil
		})
	check(err)
	check(loop.Run(ctx))

	shouts, err := cluster.ReadCommitted(context.Background(), "shouts")
	check(err)
	fmt.Println(string(shouts[0].Value))
	// Output: ONCE
}
