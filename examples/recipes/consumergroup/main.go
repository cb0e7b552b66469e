// Command consumergroup bills each order of a consumer group exactly once, without txnloop.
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
	"github.com/ktxn/ktxn/txnsession"
)

// A billFunc returns an order's bill or its dead letter. After an error, it gets the order again.
type billFunc func(context.Context, *kgo.Record) (*kgo.Record, error)

func billOrder(_ context.Context, order *kgo.Record) (*kgo.Record, error) {
	if len(order.Value) == 0 { // a retry cannot help
		return &kgo.Record{Topic: "bad-orders", Key: order.Key, Value: order.Value}, nil
	}
	return &kgo.Record{Topic: "bills", Key: order.Key, Value: order.Value}, nil
}

func run(ctx context.Context, nc *netclient.Client, connection []kgo.Opt, name string, bill billFunc) error {
	pool, err := txnsession.NewPool(nc, name, 1)
	if err != nil {
		return err
	}
	defer pool.Close(ctx)
	if err := pool.Initialize(ctx); err != nil { // aborts what a killed predecessor left open
		return err
	}
	orders, err := kgo.NewClient(append(connection, kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"),
		kgo.DisableAutoCommit(),                      // only transactions commit offsets
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), // skips aborted orders
		kgo.BlockRebalanceOnPoll(),                   // a rebalance waits for AllowRebalance
		kgo.Balancers(kgo.StickyBalancer()),          // eager: no new generation during a batch
		kgo.SessionTimeout(10*time.Second),           // how long a killed worker keeps its partitions
		kgo.FetchMaxWait(500*time.Millisecond),       // how long a new partition can wait for its first fetch
	)...)
	if err != nil {
		return err
	}
	defer orders.CloseAllowingRebalance()

	for ctx.Err() == nil && pool.Err() == nil {
		fetches := orders.PollRecords(ctx, 500)        // there may be records despite an error
		polled := txnsession.PolledBy(orders, fetches) // immediately after the poll
		if err := fetches.Err(); err != nil && ctx.Err() == nil {
			slog.Warn("poll failed", "err", err) // kgo retries
		}
		err := billBatch(ctx, pool, fetches.Records(), polled, bill)
		if txnsession.IsOutcomeUnknown(err) {
			return err // only a new consumer knows where to continue
		}
		if err != nil && ctx.Err() == nil {
			slog.Warn("retrying", "err", err)
			polled.Rewind() // or the next poll would skip these orders
			time.Sleep(time.Second)
		}
		orders.AllowRebalance()
	}
	return pool.Err()
}

func billBatch(ctx context.Context, pool *txnsession.Pool, batch []*kgo.Record, polled txnsession.Polled, bill billFunc) error {
	var bills []*kgo.Record
	for _, order := range batch { // before the transaction, so that its timeout does not limit the work
		b, err := bill(ctx, order)
		if err != nil {
			return err
		}
		bills = append(bills, b)
	}
	return pool.Do(ctx, func(ctx context.Context, session *txnsession.Session) error {
		out, err := producer.For(session)
		if err != nil {
			return err
		}
		for _, b := range bills {
			out.Produce(ctx, b, nil) // Do reports a failure
		}
		return session.SendOffsets(ctx, polled.Offsets, polled.Group)
	})
}

func main() {
	brokers := flag.String("brokers", "localhost:9092", "the seed brokers, separated by commas")
	name := flag.String("name", "biller", "this worker's own name, which it keeps across restarts")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	connection := []kgo.Opt{kgo.SeedBrokers(strings.Split(*brokers, ",")...)} // add TLS and SASL here
	nc, err := netclient.New(connection...)
	if err == nil {
		err = run(ctx, nc, connection, *name, billOrder)
		nc.Close()
	}
	stop()
	if err != nil && !errors.Is(err, context.Canceled) {
		slog.Error("the worker has stopped", "err", err)
		os.Exit(1)
	}
}
