// Package consumergroup is a hand-written consume-transform-produce loop on a plain session.
package consumergroup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// A BillFunc returns an order's bill or, if the order can never be billed, its dead letter.
// After an error, it gets the order again.
type BillFunc func(context.Context, *kgo.Record) (*kgo.Record, error)

// Bill is an example of a BillFunc.
func Bill(_ context.Context, order *kgo.Record) (*kgo.Record, error) {
	if len(order.Value) == 0 { // a retry cannot help
		return &kgo.Record{Topic: "bad-orders", Key: order.Key, Value: order.Value}, nil
	}
	return &kgo.Record{Topic: "bills", Key: order.Key, Value: order.Value}, nil
}

// Run bills each order once, until ctx is done or another process may have taken over the transactional ID.
// connection has kgo's options for the brokers, TLS and SASL.
func Run(ctx context.Context, connection []kgo.Opt, id string, bill BillFunc) error {
	nc, err := netclient.New(connection...)
	if err != nil {
		return err
	}
	defer nc.Close()
	for {
		err := consume(ctx, nc, connection, id, bill)
		ownerUnknown := txnsession.IsFatal(err) && errors.Is(err, kerr.ProducerFenced)
		if txnsession.IsFenced(err) || ownerUnknown {
			return err // a new session would fence the ID's new owner
		}
		select {
		case <-ctx.Done():
			return nil // a shutdown
		case <-time.After(time.Second):
			slog.Warn("restarting from the committed offsets", "err", err)
		}
	}
}

// consume polls and commits with one session and one consumer, until it cannot continue with them.
func consume(ctx context.Context, nc *netclient.Client, connection []kgo.Opt, id string, bill BillFunc) error {
	session, err := txnsession.New(nc, id)
	if err != nil {
		return err
	}
	defer session.Close(ctx) // aborts an open transaction
	out, err := producer.New(session)
	if err != nil {
		return err
	}
	if err := session.Initialize(ctx); err != nil { // ends what a predecessor left open
		return err
	}
	consumer, err := kgo.NewClient(slices.Concat(connection, []kgo.Opt{
		kgo.ConsumerGroup("billing"),
		kgo.ConsumeTopics("orders"),
		kgo.DisableAutoCommit(),                      // only transactions commit offsets
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), // skips aborted orders
		kgo.BlockRebalanceOnPoll(),                   // a rebalance waits for AllowRebalance
		kgo.Balancers(kgo.StickyBalancer()),          // eager: no new generation during a batch
		kgo.SessionTimeout(10 * time.Second),         // how long a killed worker keeps its partitions
		kgo.FetchMaxWait(500 * time.Millisecond),     // how long a new partition can wait for its first fetch
	})...)
	if err != nil {
		return err
	}
	defer leave(ctx, consumer)

	// At a shutdown, the current batch gets 10 s to commit.
	batchCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(10*time.Second, cancel) })
	defer stop()

	for ctx.Err() == nil {
		fetches := consumer.PollRecords(ctx, 500)
		polled := txnsession.PolledBy(consumer, fetches) // immediately after the poll
		if ctx.Err() != nil {
			break
		}
		fetches.EachError(func(topic string, partition int32, err error) { // kgo retries, and other partitions may have records
			slog.Warn("poll failed", "topic", topic, "partition", partition, "err", err)
		})
		err := commitBills(batchCtx, session, out, bill, fetches.Records(), polled)
		if errors.Is(err, errRedo) {
			slog.Warn("rewinding", "err", err)
			polled.Rewind() // or the next poll would skip these orders
			backOff(ctx)
		} else if err != nil {
			return err
		}
		consumer.AllowRebalance()
	}
	return ctx.Err()
}

func backOff(ctx context.Context) {
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
	}
}

// leave hands the consumer's partitions to the other members, and closes it.
func leave(ctx context.Context, consumer *kgo.Client) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	consumer.AllowRebalance()
	_ = consumer.LeaveGroupContext(ctx) // if it fails, the session timeout removes the member
	consumer.Close()
}

// errRedo means that nothing of the batch is committed, and that the session is ready for another transaction.
var errRedo = errors.New("the batch is not committed")

func commitBills(ctx context.Context, session *txnsession.Session, out *producer.Producer, bill BillFunc,
	orders []*kgo.Record, polled txnsession.Polled,
) error {
	if len(orders) == 0 {
		return nil
	}
	var bills []*kgo.Record
	for _, order := range orders { // before Begin, so that slow work keeps no transaction open
		b, err := bill(ctx, order)
		if err != nil {
			return fmt.Errorf("%w: %w", errRedo, err)
		}
		bills = append(bills, b)
	}
	if err := session.Begin(ctx); err != nil {
		return err
	}
	for _, b := range bills {
		out.Produce(ctx, b, nil) // Commit reports a failure
	}
	err := session.SendOffsets(ctx, polled.Offsets, polled.Group)
	if err == nil {
		err = session.Commit(ctx)
	}
	if !txnsession.IsAbortable(err) {
		return err // nil, an unknown outcome or a fatal error
	}
	if err := session.Abort(ctx); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", errRedo, err)
}
