package docs_test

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

func shareExactlyOnce(ctx context.Context, session *txnsession.Session, bills *producer.Producer, consumer *shareconsumer.Consumer) error {
	for {
		batch, err := consumer.Poll(ctx, 100)
		switch {
		case ctx.Err() != nil, errors.Is(err, shareconsumer.ErrClosed):
			return nil // Close gives back what is held
		case errors.Is(err, shareconsumer.ErrClaimLogConfig), errors.Is(err, shareconsumer.ErrClaimLogLost):
			return err
		case err != nil:
			slog.Warn("unable to poll", "err", err) // there may still be records
		}
		if len(batch.Records) == 0 {
			continue
		}
		err = billShared(ctx, session, bills, consumer, batch.Records)
		switch {
		case err == nil:
		case errors.Is(err, errAgain):
			slog.Warn("transaction aborted", "err", err)
			pause(ctx)
		default:
			return err
		}
	}
}

func billShared(ctx context.Context, session *txnsession.Session, bills *producer.Producer, consumer *shareconsumer.Consumer, records []*shareconsumer.Record) error {
	ctx, cancel := outlive(ctx, 10*time.Second) // to finish what has begun
	defer cancel()
	if err := session.Begin(ctx); err != nil {
		return err
	}
	// Do this before writing anything: if something fails later, the abort gives the
	// records back without counting a delivery.
	if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(records...)...); err != nil {
		if err := session.Abort(ctx); err != nil {
			return err
		}
		if errors.Is(err, shareconsumer.ErrTransactionalAcksUnsupported) || errors.Is(err, shareconsumer.ErrClaimLogConfig) {
			return err // further tries would use up the deliveries
		}
		consumer.MarkAcks(kgo.AckRelease, records...) // delivered again, to this member or another
		return fmt.Errorf("%w: %w", errAgain, err)
	}
	for _, r := range records {
		bills.Produce(ctx, billFor(r.Record), nil)
	}
	return commit(ctx, session) // see below
}
