package doctest_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnsession"
)

var errBadOrder = errors.New("bad order") // handle wraps it if a retry cannot help

func consumeShared(ctx context.Context, nc *netclient.Client, handle func(context.Context, *shareconsumer.Record) error) error {
	consumer, err := shareconsumer.New(nc, "notifications", shareconsumer.Topics("orders"), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	for r, err := range consumer.Records(ctx) { // until ctx is canceled
		if err != nil {
			slog.Warn("poll failed", "err", err) // the consumer retries
			continue
		}
		status := handleWithRetries(ctx, r, handle)
		r.Ack(status)
	}
	return consumer.Close(context.WithoutCancel(ctx)) // sends acknowledgements, releases the rest
}

func handleWithRetries(ctx context.Context, r *shareconsumer.Record, handle func(context.Context, *shareconsumer.Record) error) kgo.AckStatus {
	for {
		err := handle(ctx, r)
		if err == nil {
			return kgo.AckAccept
		}
		slog.Warn("unable to handle an order", "partition", r.Partition, "offset", r.Offset, "err", err)
		if errors.Is(err, errBadOrder) {
			return kgo.AckReject
		}
		select {
		case <-time.After(time.Second): // AutoRenew keeps the lock meanwhile
		case <-ctx.Done():
			return kgo.AckRelease
		}
	}
}

type invoices struct{ tc sharesink.TaskContext }

func (t *invoices) Start(_ context.Context, tc sharesink.TaskContext) error {
	t.tc = tc
	return nil
}

func (t *invoices) Put(ctx context.Context, orders []*shareconsumer.Record) error {
	unreadable := make(sharesink.RecordErrors)
	for _, order := range orders {
		invoice, err := invoiceFor(order)
		if err != nil {
			unreadable[order] = err // to the dead-letter topic
			continue
		}
		t.tc.Produce(ctx, invoice, nil)
	}
	return unreadable // if empty, all records are accepted
}

func (t *invoices) Stop(context.Context) error { return nil }

func runSink(ctx context.Context, nc *netclient.Client) error {
	worker, err := sharesink.New(nc, sharesink.Config{
		Group:                 "invoices",
		Topics:                []string{"orders"},
		Mode:                  sharesink.ExactlyOnce, // the default is AtLeastOnce
		TransactionalIDPrefix: "invoices-host1",      // unique per worker, stable across restarts
		DeadLetterTopic:       "orders-unreadable",
		DeadLetterDropped:     true,
		Tasks:                 2,
	}, func() sharesink.Task { return new(invoices) })
	if err != nil {
		return err
	}
	return worker.Run(ctx) // until ctx is canceled
}

type archive struct {
	upload func(context.Context, []string) error
	lines  []string
}

func (a *archive) Put(_ context.Context, orders []*shareconsumer.Record) error {
	for _, order := range orders {
		a.lines = append(a.lines, string(order.Value))
	}
	return nil
}

func (a *archive) Flush(ctx context.Context) error {
	err := a.upload(ctx, a.lines)
	a.lines = nil                   // even after an error, because Put gets the records again
	return sharesink.Retriable(err) // nil if err is nil
}

func (*archive) Start(context.Context, sharesink.TaskContext) error { return nil }
func (*archive) Stop(context.Context) error                         { return nil }

func invoiceFor(order *shareconsumer.Record) (*kgo.Record, error) {
	if string(order.Value) == "garbage" {
		return nil, errors.New("not an order")
	}
	return &kgo.Record{Topic: "invoices", Value: order.Value}, nil
}

func (e *env) startAtEarliest(group string) {
	require.NoError(e.t, shareconsumer.SetGroupConfig(e.t.Context(), e.nc, group, map[string]string{"share.auto.offset.reset": "earliest"}))
}

func TestOnlyUnfinishedRecordsAreRedelivered(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.startAtEarliest("notifications")
		e.write("good", "bad", "failing")
		results := map[string]error{"bad": errBadOrder, "failing": errDown}
		deliveries := make(map[string]int)
		for range 2 { // the second member would receive any unacknowledged records
			require.NoError(t, consumeShared(e.timeout(10*time.Second), e.nc, func(_ context.Context, r *shareconsumer.Record) error {
				deliveries[string(r.Value)] = int(r.DeliveryCount())
				return results[string(r.Value)]
			}))
		}
		require.Equal(t, map[string]int{"good": 1, "bad": 1, "failing": 2}, deliveries)
	})
}

func TestClaimLogCommitsARedeliveredRecordOnce(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		ctx := e.timeout(time.Minute)
		e.startAtEarliest("notifications")
		require.NoError(t, shareconsumer.CreateClaimLog(ctx, e.nc, "ktxn-claims", nil))
		e.write("tea")
		process := func(id string) *txnsession.Session {
			consumer, err := shareconsumer.New(e.nc, "notifications", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
			require.NoError(t, err)
			t.Cleanup(func() { _ = consumer.Close(ctx) }) // may report the lost lock
			batch, err := consumer.Poll(ctx, 1)
			require.NoError(t, err)
			require.Len(t, batch.Records, 1)
			session := e.initialized(id)
			p := e.begin(session)
			require.NoError(t, consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(batch.Records...)...))
			p.Produce(ctx, &kgo.Record{Topic: "bills", Value: []byte(id)}, nil)
			return session
		}
		slow := process("slow")
		e.cluster.LoseShareState("notifications")
		require.NoError(t, process("fast").Commit(ctx))
		require.ErrorIs(t, slow.Commit(ctx), shareconsumer.ErrDuplicate)
		require.NoError(t, slow.Abort(ctx))
		e.requireCommitted("bills", "fast")
	})
}

func TestSinkWritesInvoicesAndDeadLetters(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.startAtEarliest("invoices")
		e.write("tea", "garbage", "cake")
		require.ErrorIs(t, runSink(e.timeout(10*time.Second), e.nc), shareconsumer.ErrTransactionalAcksUnsupported)
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), e.nc, "ktxn-claims", nil))
		require.NoError(t, runSink(e.timeout(10*time.Second), e.nc))
		e.requireCommitted("invoices", "tea", "cake")
		e.requireCommitted("orders-unreadable", "garbage")
	})
}

func TestSinkSetupReadsEarlierCommittedOrders(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("orders-0")
		e.begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.write("tea")
		require.NoError(t, setUpGroup(t.Context(), e.nc, "invoices"))
		require.NoError(t, runSink(e.timeout(10*time.Second), e.nc))
		e.requireCommitted("invoices", "tea")
	})
}

func TestSinkFlushIsRetriedBeyondTheDeliveryLimit(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.startAtEarliest("archive")
		e.write("tea", "cake")
		var uploaded []string
		attempts := 0
		upload := func(_ context.Context, lines []string) error {
			if attempts++; attempts <= 7 { // the delivery limit is 5
				return errors.New("connection refused")
			}
			uploaded = append(uploaded, lines...)
			return nil
		}
		worker, err := sharesink.New(e.nc, sharesink.Config{Group: "archive", Topics: []string{"orders"}},
			func() sharesink.Task { return &archive{upload: upload} })
		require.NoError(t, err)
		require.NoError(t, worker.Run(e.timeout(time.Minute)))
		require.ElementsMatch(t, []string{"tea", "cake"}, uploaded)
	})
}
