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

// worker writes exactly one shipment for each order.
type worker struct {
	id                        string // the transactional ID: unique per worker, stable across restarts
	group                     string
	orders, shipments, claims string // topics

	// The demo narrates and kills the worker from these.
	beforeCommit, afterCommit func(orders []*shareconsumer.Record)
}

// setUp creates the claim log and configures the share group. Every process may repeat it.
//
// No released Kafka can put acknowledgements into a transaction. Each transaction therefore lists
// its input offsets in the claim log, and the consumer skips the orders that are committed there.
func (w *worker) setUp(ctx context.Context, nc *netclient.Client) error {
	if err := shareconsumer.CreateClaimLog(ctx, nc, w.claims, nil); err != nil {
		return err
	}
	return shareconsumer.SetGroupConfig(ctx, nc, w.group, map[string]string{
		"share.auto.offset.reset": "earliest",       // Kafka's default skips what the topic has
		"share.isolation.level":   "read_committed", // and delivers aborted records
	})
}

// run ships orders until ctx is done or an error stops it. A restart ships no order twice.
func (w *worker) run(ctx context.Context, nc *netclient.Client) error {
	consumer, err := shareconsumer.New(nc, w.group, shareconsumer.Topics(w.orders),
		shareconsumer.ClaimLog(w.claims), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer consumer.Close(ctx) // releases unfinished orders
	session, err := txnsession.New(nc, w.id)
	if err != nil {
		return err
	}
	defer session.Close(ctx)

	out, err := producer.New(session, kgo.RecordDeliveryTimeout(10*time.Second)) // fails before the orders' locks expire
	if err != nil {
		return err
	}
	if err := session.Initialize(ctx); err != nil { // aborts a predecessor's open transaction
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
		consumer.MarkAcks(kgo.AckRelease, orders...)
		lostLock := errors.Is(err, shareconsumer.ErrNotHeld) || errors.Is(err, shareconsumer.ErrDuplicate)
		if lostLock { // another worker may have these orders now, so poll again
			return abortErr
		}
		return errors.Join(err, abortErr)
	}
	out.ProduceSync(ctx, shipments...) // Commit reports a failure
	w.beforeCommit(orders)

	switch err := session.Commit(ctx); { // the shipments and the acknowledgements, or neither
	case txnsession.IsAbortable(err):
		slog.Warn("commit failed", "err", err)
		return abortAndBackOff(ctx, session) // the next Poll returns the orders again
	case err != nil:
		return err
	}
	w.afterCommit(orders)
	return nil
}

func abortAndBackOff(ctx context.Context, session *txnsession.Session) error {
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
