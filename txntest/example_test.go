package txntest_test

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// When the response to a commit is lost, the session retries and nothing is
// written twice. In a test, use NewCluster instead of Start and Close.
func Example() {
	ctx := context.Background()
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
	orders, err := producer.NewTransactional(nc, "orders-0", kgo.DefaultProduceTopic("orders"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer orders.Close(ctx)

	lost := cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: -1, Action: txntest.CutAfter})
	if err := orders.Initialize(ctx); err != nil {
		fmt.Println(err)
		return
	}
	if err := orders.Begin(ctx); err != nil {
		fmt.Println(err)
		return
	}
	orders.Produce(ctx, kgo.StringRecord("an order"), nil)
	if err := orders.Commit(ctx); err != nil {
		fmt.Println(err, txnsession.IsOutcomeUnknown(err))
		return
	}
	records, err := cluster.ReadCommitted(ctx, "orders")
	fmt.Println(len(records), err)
	fmt.Println("responses lost:", lost.Hits())
	// Output:
	// 1 <nil>
	// responses lost: 1
}
