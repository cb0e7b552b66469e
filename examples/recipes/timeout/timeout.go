// Package timeout cancels an order that is not paid in time. See docs/recipes/timeout.md.
package timeout

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

const payWithin = 2 * time.Minute

// event is a record of order-events: an order, a payment or, with neither, a reminder.
type event struct {
	Order    json.RawMessage `json:"order,omitempty"`
	Payment  json.RawMessage `json:"payment,omitempty"`
	Deadline time.Time       `json:"deadline,omitzero"`
}

// reminder is a record of order-reminders.
type reminder struct {
	Deadline  time.Time `json:"deadline"`
	Partition int32     `json:"partition"` // of order-events
}

// unsettled has the side that came first, until the other side or the reminder arrives.
var unsettled = state.NewTable("orders-unsettled", state.JSON[event]())

// Run writes each order of order-events to paid-orders or to canceled-orders.
func Run(ctx context.Context, nc *netclient.Client) error {
	return runLoops(ctx, nc, func(context.Context, time.Time) error { return nil })
}

// runLoops holds back each reminder until it is due and checkInput returns nil.
func runLoops(ctx context.Context, nc *netclient.Client, checkInput inputCheck) error {
	if err := unsettled.CreateChangelog(ctx, nc, "order-events"); err != nil {
		return err
	}
	settler, err := txnloop.New(nc, txnloop.ConsumerGroup("settle-orders", []string{"order-events"}),
		txnloop.Each(settle), unsettled.Opt(), txnloop.DeadLetters("bad-order-events"))
	if err != nil {
		return err
	}
	timer, err := txnloop.New(nc, txnloop.ConsumerGroup("remind-orders", []string{"order-reminders"}),
		txnloop.Each(checkInput.remind), txnloop.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner())))
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return settler.Run(ctx) })
	g.Go(func() error { return timer.Run(ctx) })
	return g.Wait()
}

func settle(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	var e event
	if err := json.Unmarshal(r.Value, &e); err != nil {
		tx.Reject(r, err)
		return nil
	}
	first, isWaiting, err := unsettled.Get(tx, r)
	isReminder := e.Order == nil && e.Payment == nil
	topic := "paid-orders"
	switch {
	case errors.Is(err, state.ErrNoKey):
		tx.Reject(r, err)
		return nil
	case err != nil:
		return err
	case isReminder && (!isWaiting || !e.Deadline.Equal(first.Deadline)):
		return nil // what this reminder was for is settled
	case isReminder && first.Order != nil:
		topic = "canceled-orders"
	case isReminder:
		topic = "refunds"
	case !isWaiting:
		e.Deadline = r.Timestamp.Add(payWithin)
		if err := produce(ctx, tx, &kgo.Record{Topic: "order-reminders", Key: r.Key}, reminder{e.Deadline, r.Partition}); err != nil {
			return err
		}
		return unsettled.Set(tx, r, e)
	case first.Order == nil && e.Order != nil:
		first.Order = e.Order
	case first.Payment == nil && e.Payment != nil:
		first.Payment = e.Payment
	default:
		tx.Reject(r, errors.New("the same side is already waiting"))
		return nil
	}
	if err := produce(ctx, tx, &kgo.Record{Topic: topic, Key: r.Key}, event{Order: first.Order, Payment: first.Payment}); err != nil {
		return err
	}
	return unsettled.Delete(tx, r)
}

// An inputCheck returns nil if order-events has everything that arrived before the deadline.
type inputCheck func(ctx context.Context, deadline time.Time) error

func (checkInput inputCheck) remind(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	var rem reminder
	if err := json.Unmarshal(r.Value, &rem); err != nil {
		return err
	}
	if wait := time.Until(rem.Deadline); wait > 0 {
		return txnloop.Postpone(wait)
	}
	if err := checkInput(ctx, rem.Deadline); err != nil {
		return err
	}
	return produce(ctx, tx, &kgo.Record{Topic: "order-events", Partition: rem.Partition, Key: r.Key}, event{Deadline: rem.Deadline})
}

func produce(ctx context.Context, tx *txnloop.Tx, r *kgo.Record, value any) (err error) {
	if r.Value, err = json.Marshal(value); err != nil {
		return err
	}
	tx.Produce(ctx, r, nil)
	return nil
}
