// Command order writes two orders in one transaction. Its arguments are brokers.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println("committed two orders")
}

func run(brokers []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	nc, err := netclient.New(kgo.SeedBrokers(brokers...))
	if err != nil {
		return err
	}
	defer nc.Close()
	session, err := txnsession.New(nc, "orders-0")
	if err != nil {
		return err
	}
	defer session.Close(ctx) // aborts an open transaction
	orders, err := producer.New(session, kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return err
	}

	if err := session.Initialize(ctx); err != nil { // fences the previous owner of orders-0
		return err
	}
	if err := session.Begin(ctx); err != nil {
		return err
	}
	orders.Produce(ctx, kgo.StringRecord(`{"count": 2, "price": 3}`), nil)
	orders.Produce(ctx, kgo.StringRecord(`{"count": 1, "price": 4}`), nil)
	return session.Commit(ctx) // nil: both records are written and committed
}
