package sharesink_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// docs/sharesink.md shows invoices and runSink.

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
		Tasks:                 2,
	}, func() sharesink.Task { return new(invoices) })
	if err != nil {
		return err
	}
	return worker.Run(ctx) // until ctx is canceled
}

func invoiceFor(order *shareconsumer.Record) (*kgo.Record, error) {
	if string(order.Value) == "garbage" {
		return nil, errors.New("not an order")
	}
	return &kgo.Record{Topic: "invoices", Value: order.Value}, nil
}

func TestSinkWritesInvoicesAndDeadLetters(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		e.Begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.Write("tea", "garbage", "cake")
		require.NoError(t, runSink(e.Within(10*time.Second), e.Client))
		e.RequireCommitted("invoices", "tea", "cake")
		e.RequireCommitted("orders-unreadable", "garbage")
	})
}
