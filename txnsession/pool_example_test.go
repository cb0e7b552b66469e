package txnsession_test

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// Each order is a transaction of its own. Any number of goroutines may call place.
func ExamplePool() {
	cluster, nc, err := shop()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	defer nc.Close()

	ctx := context.Background()
	pool, err := txnsession.NewPool(nc, "shop", 2)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer pool.Close(ctx)
	if err := pool.Initialize(ctx); err != nil {
		fmt.Println(err)
		return
	}

	toOrders := kgo.DefaultProduceTopic("orders")
	place := func(order string) error {
		return pool.Do(ctx, func(ctx context.Context, session *txnsession.Session) error {
			p, err := producer.For(session, toOrders)
			if err != nil {
				return err // Do aborts the transaction.
			}
			fmt.Println(order, "with", session.TransactionalID())
			p.Produce(ctx, kgo.StringRecord(order), nil)
			return nil // Do commits it.
		})
	}
	for _, order := range []string{"order 1", "order 2", "order 3"} {
		if err := place(order); err != nil {
			fmt.Println(err)
		}
	}
	// Output:
	// order 1 with shop-0
	// order 2 with shop-1
	// order 3 with shop-0
}
