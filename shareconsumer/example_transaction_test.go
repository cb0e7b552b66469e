package shareconsumer_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// billOrders writes exactly one bill for each order, until ctx is done or an error requires a restart.
func billOrders(ctx context.Context, nc *netclient.Client, id string, bill func(*shareconsumer.Record) (*kgo.Record, error)) error {
	if err := shareconsumer.CreateClaimLog(ctx, nc, "ktxn-claims", nil); err != nil {
		return err
	}
	if err := shareconsumer.SetGroupConfig(ctx, nc, "billing", map[string]string{
		"share.auto.offset.reset": "earliest",       // Kafka's default skips what the topics have
		"share.isolation.level":   "read_committed", // and delivers aborted records
	}); err != nil {
		return err
	}
	consumer, err := shareconsumer.New(nc, "billing", shareconsumer.Topics("orders"),
		shareconsumer.ClaimLog("ktxn-claims"), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer consumer.Close(ctx)
	session, err := txnsession.New(nc, id) // unique per worker, stable across restarts
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	out, err := producer.New(session)
	if err != nil {
		return err
	}
	if err := session.Initialize(ctx); err != nil {
		return err
	}

	for ctx.Err() == nil {
		batch, err := consumer.Poll(ctx, 100)
		for _, e := range batch.Errs {
			slog.Warn("unable to read a partition", "err", e)
		}
		if err != nil {
			consumer.MarkAcks(kgo.AckRelease, batch.Records...)
			return err
		}

		// Do the work first. A record cannot be released once it is in the transaction.
		var billed []*shareconsumer.Record
		var bills []*kgo.Record
		for _, order := range batch.Records {
			b, err := bill(order)
			if err != nil {
				slog.Warn("unable to bill an order", "offset", order.Offset, "err", err)
				order.Ack(kgo.AckRelease) // redelivered, up to the delivery limit
				continue
			}
			billed, bills = append(billed, order), append(bills, b)
		}
		if len(billed) == 0 {
			continue
		}

		if err := session.Begin(ctx); err != nil {
			consumer.MarkAcks(kgo.AckRelease, billed...)
			return err
		}
		if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(billed...)...); err != nil {
			abortErr := session.Abort(ctx)
			consumer.MarkAcks(kgo.AckRelease, billed...) // Abort returns only the records that the transaction took
			lostLock := errors.Is(err, shareconsumer.ErrNotHeld) || errors.Is(err, shareconsumer.ErrDuplicate)
			if abortErr != nil || !lostLock {
				return errors.Join(err, abortErr)
			}
			continue
		}
		for _, b := range bills {
			out.Produce(ctx, b, nil) // Commit reports a failure
		}
		switch err := session.Commit(ctx); {
		case txnsession.IsAbortable(err):
			slog.Warn("commit failed", "err", err)
			if err := session.Abort(ctx); err != nil { // the next Poll returns the orders again
				return err
			}
			time.Sleep(time.Second)
		case err != nil:
			return err // even if the outcome is unknown, a restart bills no order twice
		}
	}
	return ctx.Err()
}

// This example reads, processes and writes records exactly once, with a claim log.
func ExampleConsumer_AcknowledgeTransactionally() {
	cluster, err := txntest.Start(txntest.SeedTopics(1, "orders", "bills"))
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
	shop, err := kgo.NewClient(append(cluster.Opts(), kgo.ConsumeTopics("bills"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer shop.Close()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	if err := shop.ProduceSync(ctx, &kgo.Record{Topic: "orders", Value: []byte("tea")}).FirstErr(); err != nil {
		fmt.Println(err)
		return
	}
	go func() { // stops the worker after the first bill
		defer stop()
		for _, b := range shop.PollFetches(ctx).Records() {
			fmt.Println(string(b.Value))
		}
	}()
	err = billOrders(ctx, nc, "biller-0", func(order *shareconsumer.Record) (*kgo.Record, error) {
		return &kgo.Record{Topic: "bills", Value: fmt.Appendf(nil, "a bill for %s", order.Value)}, nil
	})
	if !errors.Is(err, context.Canceled) {
		fmt.Println(err)
	}
	// Output: a bill for tea
}
