package sessions

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

func billOrders(ctx context.Context, nc *netclient.Client, id string, bill func(*shareconsumer.Record) (*kgo.Record, error)) error {
	// Set up the group.
	if err := shareconsumer.CreateClaimLog(ctx, nc, "ktxn-claims", nil); err != nil {
		return err
	}
	settings := map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
	if err := shareconsumer.SetGroupConfig(ctx, nc, "shared-billing", settings); err != nil {
		return err
	}

	// Create the consumer, the session and the producer.
	consumer, err := shareconsumer.New(nc, "shared-billing", shareconsumer.Topics("orders"),
		shareconsumer.ClaimLog("ktxn-claims"), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer consumer.Close(ctx) // releases the unfinished orders
	session, err := txnsession.New(nc, id)
	if err != nil {
		return err
	}
	defer session.Close(ctx) // aborts an open transaction

	out, err := producer.New(session, kgo.RecordDeliveryTimeout(10*time.Second)) // fails before the locks expire
	if err != nil {
		return err
	}
	if err := session.Initialize(ctx); err != nil { // aborts what a killed predecessor left open
		return err
	}

	backOff := func() {
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
	}
	isClaimLogUnusable := func(err error) bool {
		return errors.Is(err, shareconsumer.ErrClaimLogConfig) ||
			errors.Is(err, shareconsumer.ErrClaimLogLost) ||
			errors.Is(err, shareconsumer.ErrTransactionalAcksUnsupported)
	}

	// billAll holds a failing order and retries it. If it released the order, Kafka would drop it after five deliveries.
	billAll := func(orders []*shareconsumer.Record) ([]*kgo.Record, error) {
		var bills []*kgo.Record
		for len(bills) < len(orders) && ctx.Err() == nil {
			order := orders[len(bills)]
			b, err := bill(order)
			if err != nil {
				slog.Warn("unable to bill an order", "partition", order.Partition, "offset", order.Offset, "err", err)
				backOff()
				continue
			}
			bills = append(bills, b)
		}
		return bills, ctx.Err()
	}

	// commitBills returns nil if the transaction is committed, or if it is aborted and the worker can continue.
	commitBills := func(orders []*shareconsumer.Record, bills []*kgo.Record) error {
		if err := session.Begin(ctx); err != nil {
			return err
		}
		if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(orders...)...); err != nil {
			abortErr := session.Abort(ctx)
			consumer.MarkAcks(kgo.AckRelease, orders...) // Abort returns only the records that the transaction took
			lostLock := errors.Is(err, shareconsumer.ErrNotHeld) || errors.Is(err, shareconsumer.ErrDuplicate)
			if lostLock {
				return abortErr
			}
			return errors.Join(err, abortErr)
		}
		for _, b := range bills {
			out.Produce(ctx, b, nil) // Commit reports a failure
		}
		err := session.Commit(ctx)
		if txnsession.IsAbortable(err) && !isClaimLogUnusable(err) {
			slog.Warn("commit failed", "err", err)
			err = session.Abort(ctx) // the next Poll returns the orders again
			backOff()
		}
		return err // even if the outcome is unknown, a restart bills no order twice
	}

	// Poll, bill and commit.
	for ctx.Err() == nil {
		batch, err := consumer.Poll(ctx, 100)
		if isClaimLogUnusable(err) || ctx.Err() != nil {
			return errors.Join(err, ctx.Err())
		}
		if err != nil || len(batch.Errs) > 0 { // the consumer retries, and the batch may still have records
			slog.Warn("poll failed", "err", err, "partitions", batch.Errs)
			backOff()
		}
		if len(batch.Records) == 0 {
			continue
		}
		bills, err := billAll(batch.Records)
		if err != nil {
			return err
		}
		if err := commitBills(batch.Records, bills); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// A billFunc returns an order's bill or, if the order can never be billed, its dead letter.
type billFunc func(*shareconsumer.Record) (*kgo.Record, error)

func billOrder(order *shareconsumer.Record) (*kgo.Record, error) {
	if len(order.Value) == 0 { // a retry cannot help
		return &kgo.Record{Topic: "bad-orders", Key: order.Key, Value: order.Value}, nil
	}
	return &kgo.Record{Topic: "bills", Key: order.Key, Value: order.Value}, nil
}

func runWorker(ctx context.Context, nc *netclient.Client, id string, bill billFunc) error {
	for {
		err := billOrders(ctx, nc, id, bill)
		if ctx.Err() != nil {
			return nil // a shutdown
		}
		if needsOperator(err) {
			return err
		}
		slog.Warn("restarting the worker", "err", err)
		backOff(ctx)
	}
}

func backOff(ctx context.Context) {
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
	}
}

func needsOperator(err error) bool {
	return mayBeTakenOver(err) ||
		errors.Is(err, shareconsumer.ErrClaimLogConfig) ||
		errors.Is(err, shareconsumer.ErrClaimLogLost) ||
		errors.Is(err, shareconsumer.ErrTransactionalAcksUnsupported)
}

// mayBeTakenOver reports whether another process may own the transactional ID. A new session would fence it.
func mayBeTakenOver(err error) bool {
	ownerUnknown := txnsession.IsFatal(err) && errors.Is(err, kerr.ProducerFenced)
	return txnsession.IsFenced(err) || ownerUnknown
}

func createTopics(ctx context.Context, nc *netclient.Client) error {
	admin := kadm.NewClient(nc.KgoClient())
	for _, topic := range []string{"orders", "bills", "bad-orders"} {
		_, err := admin.CreateTopic(ctx, -1, -1, nil, topic) // the brokers' default partitions and replicas
		if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
			return err
		}
	}
	return nil
}
