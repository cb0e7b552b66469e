// Command shareworker bills each order of a share group exactly once.
package main

import (
	"context"
	"errors"
	"flag"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// A billFunc returns an order's bill or its dead letter. After an error, it gets the order again.
type billFunc func(context.Context, *shareconsumer.Record) (*kgo.Record, error)

func billOrder(_ context.Context, order *shareconsumer.Record) (*kgo.Record, error) {
	if len(order.Value) == 0 { // a retry cannot help
		return order.DeadLetter("bad-orders", errors.New("the order is empty")), nil
	}
	return &kgo.Record{Topic: "bills", Key: order.Key, Value: order.Value}, nil
}

func run(ctx context.Context, nc *netclient.Client, name string, bill billFunc) error {
	orders, err := shareconsumer.New(nc, "shared-billing", shareconsumer.Topics("orders"),
		shareconsumer.ClaimLog("ktxn-claims"), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer orders.Close(ctx) // releases the unfinished orders
	pool, err := txnsession.NewPool(nc, name, 1)
	if err != nil {
		return err
	}
	defer pool.Close(ctx)
	if err := pool.Initialize(ctx); err != nil { // aborts what a killed predecessor left open
		return err
	}

	finishing, cancel := context.WithCancel(context.WithoutCancel(ctx)) // outlasts ctx, to commit the finished orders
	context.AfterFunc(ctx, func() { time.AfterFunc(10*time.Second, cancel) })
	for ctx.Err() == nil && pool.Err() == nil && orders.Err() == nil {
		batch, pollErr := orders.Poll(ctx, 0) // the batch may have records despite an error
		bills, billed := billAll(ctx, batch.Records, bill)
		err := errors.Join(pollErr, commit(finishing, pool, orders, bills, billed))
		hasFailed := err != nil || len(batch.Errs) > 0
		if hasFailed && ctx.Err() == nil {
			slog.Warn("retrying", "err", err, "partitions", batch.Errs)
			batch.Rewind() // skips the orders that are, or may be, committed
			time.Sleep(time.Second)
		}
	}
	return errors.Join(pool.Err(), orders.Err())
}

func billAll(ctx context.Context, batch []*shareconsumer.Record, bill billFunc) (bills []*kgo.Record, billed []*shareconsumer.Record) {
	for _, order := range batch { // before the transaction, so its timeout does not limit the work
		for attempt := 1; ctx.Err() == nil; attempt++ {
			b, err := bill(ctx, order)
			if err == nil {
				bills, billed = append(bills, b), append(billed, order)
				break
			}
			slog.Warn("unable to bill an order", "attempt", attempt, "err", err)
			time.Sleep(time.Second)
			if attempt == 3 {
				order.Ack(kgo.AckRelease) // it comes back, and the others continue meanwhile
				break
			}
		}
	}
	return bills, billed
}

func commit(ctx context.Context, pool *txnsession.Pool, orders *shareconsumer.Consumer, bills []*kgo.Record, billed []*shareconsumer.Record) error {
	return pool.Do(ctx, func(ctx context.Context, session *txnsession.Session) error {
		out, err := producer.For(session, kgo.RecordDeliveryTimeout(10*time.Second)) // fails before the locks expire
		if err != nil {
			return err
		}
		for _, b := range bills {
			out.Produce(ctx, b, nil) // Do reports a failure
		}
		return orders.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(billed...)...)
	})
}

func main() {
	brokers := flag.String("brokers", "localhost:9092", "the seed brokers, separated by commas")
	name := flag.String("name", "", "this worker's own name, which it keeps across restarts (required)")
	flag.Parse()
	if *name == "" {
		flag.Usage()
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	nc, err := netclient.New(kgo.SeedBrokers(strings.Split(*brokers, ",")...))
	if err == nil {
		err = run(ctx, nc, *name, billOrder)
		nc.Close()
	}
	stop()
	if err != nil && !errors.Is(err, context.Canceled) {
		slog.Error("the worker has stopped", "err", err)
		os.Exit(1)
	}
}
