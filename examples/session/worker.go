package main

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

const batchSize = 3

// worker writes exactly one shipment for each order, and leaves the commit to a committer.
type worker struct {
	id                        string // the transactional ID: unique per worker, stable across restarts
	group                     string
	orders, shipments, claims string // topics

	// handOff passes a prepared transaction to the committer, and returns once that has tried to
	// commit it. The committer needs only txn; the demo prints the orders.
	handOff func(ctx context.Context, txn string, orders []*shareconsumer.Record) error
	// onSkip is told of redelivered orders that are shipped already. They need no action.
	onSkip func(shareconsumer.Range)
}

// run ships orders until ctx is done or an error stops it. A restart ships no order twice.
//
// No released Kafka can put acknowledgements into a transaction. Each transaction therefore lists
// its input offsets in the claim log, and the consumer skips the orders that are committed there.
func (w *worker) run(ctx context.Context, nc *netclient.Client) error {
	consumer, err := shareconsumer.New(nc, w.group, shareconsumer.Topics(w.orders),
		shareconsumer.ClaimLog(w.claims), shareconsumer.AutoRenew()) // keeps the orders locked for a slow committer
	if err != nil {
		return err
	}
	defer consumer.Close(ctx) // releases unfinished orders

	session, err := txnsession.New(nc, w.id, txnsession.TransactionTimeout(time.Minute)) // includes the committer's time
	if err != nil {
		return err
	}
	defer session.Close(ctx) // leaves a prepared transaction open

	out, err := producer.New(session, kgo.RecordDeliveryTimeout(10*time.Second)) // fails before the orders' locks expire
	if err != nil {
		return err
	}
	// This aborts a predecessor's open transaction, even a prepared one. Its orders are then redelivered.
	if err := session.Initialize(ctx); err != nil {
		return err
	}

	for ctx.Err() == nil {
		batch, err := consumer.Poll(ctx, batchSize)
		if err != nil {
			return err
		}
		for _, e := range batch.Errs {
			slog.Warn("unable to read a partition", "err", e)
		}
		for _, skipped := range batch.Skipped {
			w.onSkip(skipped)
		}
		if len(batch.Records) == 0 {
			continue
		}
		if err := w.ship(ctx, session, consumer, out, batch.Records); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// ship runs one transaction. The session owns it, and the consumer and the producer take part.
func (w *worker) ship(ctx context.Context, session *txnsession.Session, consumer *shareconsumer.Consumer, out *producer.Producer, orders []*shareconsumer.Record) error {
	// Do the work before Begin, so that slow work cannot time the transaction out.
	shipments := make([]*kgo.Record, 0, len(orders))
	for _, order := range orders {
		shipments = append(shipments, &kgo.Record{Topic: w.shipments, Value: fmt.Appendf(nil, "shipment %s", order.Value)})
	}

	if err := session.Begin(ctx); err != nil {
		return err
	}
	if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(orders...)...); err != nil {
		abortErr := session.Abort(ctx)
		shareconsumer.Batch{Records: orders}.Rewind()
		lostLock := errors.Is(err, shareconsumer.ErrNotHeld) || errors.Is(err, shareconsumer.ErrDuplicate)
		if lostLock { // another worker may have these orders now, so poll again
			return abortErr
		}
		return errors.Join(err, abortErr)
	}
	out.ProduceSync(ctx, shipments...) // Prepare reports a failure

	txn, err := session.Prepare(ctx) // from here on, any process can commit the shipments and the acknowledgements
	if err != nil {
		return abortOrFail(ctx, session, err)
	}
	if err := w.handOff(ctx, txn.String(), orders); err != nil {
		return err
	}
	if _, err := session.Complete(ctx, txn); err != nil { // learns the outcome, and readies the session for Begin
		return abortOrFail(ctx, session, err)
	}
	return nil
}

// abortOrFail returns err unless the session can recover from it. In that case it aborts the
// transaction and backs off, and the next Poll returns the orders again.
func abortOrFail(ctx context.Context, session *txnsession.Session, err error) error {
	if !txnsession.IsAbortable(err) {
		return err
	}
	slog.Warn("transaction failed", "err", err)
	if err := session.Abort(ctx); err != nil {
		return err
	}
	select {
	case <-time.After(time.Second):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
