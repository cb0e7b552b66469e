package docs_test

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

func consumeShared(ctx context.Context, nc *netclient.Client) error {
	consumer, err := shareconsumer.New(nc, "billing", shareconsumer.Topics("orders"), shareconsumer.OnAcks(func(results shareconsumer.AckResults) {
		if err := results.FirstErr(); err != nil {
			slog.Warn("not acknowledged", "err", err) // usually delivered again
		}
	}))
	if err != nil {
		return err
	}
	defer consumer.Close(context.WithoutCancel(ctx)) // releases what is not acknowledged
	for ctx.Err() == nil {
		batch, err := consumer.Poll(ctx, 100)
		switch {
		case ctx.Err() != nil: // there may still be records
		case errors.Is(err, shareconsumer.ErrClosed):
			return nil
		case err != nil:
			slog.Warn("unable to poll", "err", err) // the consumer tries again
		}
		for _, err := range batch.Errs {
			slog.Warn("partition not read", "err", err) // later polls try again
		}
		for _, r := range batch.Records {
			r.Ack(handleOrder(r)) // kgo.AckAccept, AckRelease or AckReject; sent with the next Poll
		}
	}
	ctx, cancel := outlive(ctx, 10*time.Second)
	defer cancel()
	_, err = consumer.FlushAcks(ctx)
	return err
}

func joinWithClaims(ctx context.Context, nc *netclient.Client) (*shareconsumer.Consumer, error) {
	// Every process may call this: a topic that exists is only checked.
	if err := shareconsumer.CreateClaimLog(ctx, nc, "ktxn-claims", nil); err != nil {
		return nil, err
	}
	return shareconsumer.New(nc, "billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
}

func billShared(ctx context.Context, nc *netclient.Client, bill txnloop.Handler) error {
	if err := shareconsumer.CreateClaimLog(ctx, nc, "ktxn-claims", nil); err != nil {
		return err
	}
	if err := shareconsumer.SetGroupConfig(ctx, nc, "shared-billing", map[string]string{
		"share.auto.offset.reset": "earliest",       // Kafka's default skips what the topics have
		"share.isolation.level":   "read_committed", // and delivers aborted records
	}); err != nil {
		return err
	}
	loop, err := txnloop.New(nc, txnloop.ShareGroup("shared-billing", []string{"orders"}), bill, txnloop.DeadLetters("bad-orders"))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}
