package ktxn_test

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// One session prepares a transaction, and another commits it.
func Example_session() {
	ctx := context.Background()
	cluster, err := txntest.Start(txntest.SeedTopics(1, "payments"))
	if err != nil {
		panic(err)
	}
	defer cluster.Close()
	nc, err := cluster.NewClient()
	if err != nil {
		panic(err)
	}
	defer nc.Close()
	session, err := txnsession.New(nc, "payer-0")
	if err != nil {
		panic(err)
	}
	defer session.Close(ctx)
	payments, err := producer.New(session, kgo.DefaultProduceTopic("payments"))
	if err != nil {
		panic(err)
	}
	err = session.Initialize(ctx)
	if err != nil {
		panic(err)
	}

	err = session.Begin(ctx)
	if err != nil {
		panic(err)
	}
	payments.Produce(ctx, kgo.StringRecord("12 euros"), nil)
	prepared, err := session.Prepare(ctx)
	if err != nil {
		panic(err)
	}

	resumed, err := txnsession.ResumePrepared(nc, prepared) // in any process
	if err != nil {
		panic(err)
	}
	defer resumed.Close(ctx)
	err = resumed.Commit(ctx)
	if err != nil {
		panic(err)
	}

	records, err := cluster.ReadCommitted(ctx, "payments")
	if err != nil {
		panic(err)
	}
	fmt.Println(string(records[0].Value))
	// Output: 12 euros
}
