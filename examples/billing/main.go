// Command billing writes one bill for each order. Its arguments are brokers.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(brokers []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	nc, err := netclient.New(
		kgo.SeedBrokers(brokers...),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)), // logs retries
	)
	if err != nil {
		return err
	}
	defer nc.Close()
	orders := txnloop.ConsumerGroup("billing", []string{"orders"})
	loop, err := txnloop.New(nc, orders, txnloop.Each(bill), txnloop.DeadLetters("bad-orders"))
	if err != nil {
		return err
	}
	return loop.Run(ctx) // nil after a signal
}

func bill(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	var order struct{ Count, Price int }
	if err := json.Unmarshal(r.Value, &order); err != nil {
		tx.Reject(r, err) // to bad-orders; returning an error would retry it
		return nil
	}
	tx.Produce(ctx, &kgo.Record{Topic: "bills", Key: r.Key, Value: fmt.Append(nil, order.Count*order.Price)}, nil)
	return nil
}
