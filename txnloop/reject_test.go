package txnloop_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// docs/reference/txnloop-failures.md advises Tx.Reject for a record that can never succeed.
func TestRejectSparesAPartitionTheWaitForRetryFor(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		failure      error
		waitsForever bool // unless the handler rejects the record
	}{
		"plain error": {failure: errBad},
		"ErrNoKey":    {failure: state.ErrNoKey},
		"Retriable":   {failure: txnloop.Retriable(errBad), waitsForever: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
				e.Write("garbage", "tea")
				began := time.Now()
				var waited time.Duration
				handle := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
					switch {
					case string(r.Value) == "tea":
						waited = time.Since(began)
						return billInLoop(ctx, tx, r)
					case isFollowed:
						tx.Reject(r, c.failure)
						return nil
					}
					return c.failure
				})
				runOnOrdersFor(e, bubble.IfFollowed(isFollowed, 10*time.Second, 3*time.Minute), handle, txnloop.ProbeAhead(), txnloop.DeadLetters("bad-orders"))
				if c.waitsForever && !isFollowed {
					e.RequireCommitted("bills")
					e.RequireCommitted("bad-orders")
					return
				}
				require.Equal(t, !isFollowed, waited >= time.Minute, "the next order has waited for %v", waited)
				e.RequireCommitted("bills", "tea")
				e.RequireCommitted("bad-orders", "garbage")
			})
		})
	}
}

// docs/txnloop.md shows charge, runCharges and runConcurrently.

func charge(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	var o order
	if err := json.Unmarshal(r.Value, &o); err != nil {
		tx.Reject(r, err) // a retry cannot help
		return nil
	}
	receipt, err := payments.Charge(ctx, o)
	if errors.Is(err, errDeclined) { // the payment service will never accept this order
		tx.Reject(r, err)
		return nil
	} else if err != nil {
		return txnloop.Retriable(err) // the record is not at fault
	}
	tx.Produce(ctx, &kgo.Record{Topic: "bills", Key: r.Key, Value: receipt}, nil)
	return nil
}

func runCharges(ctx context.Context, nc *netclient.Client) error {
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("charges", []string{"orders"}),
		txnloop.Each(charge), txnloop.DeadLetters("bad-orders"))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func runConcurrently(ctx context.Context, nc *netclient.Client) error {
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("charges", []string{"orders"}),
		txnloop.Each(charge), txnloop.DeadLetters("bad-orders"),
		txnloop.Concurrency(256),              // calls at a time
		txnloop.CommitPastGaps(),              // see below
		txnloop.HandlerTimeout(5*time.Second), // cancels a call's context; 30 s by default
	)
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

type order struct{ Count, Price int }

var errDeclined = errors.New("the card was declined")

// payments declines orders with a negative price, and fails every other call for the rest. The tests that use it
// must not be parallel.
var payments flakyPayments

type flakyPayments struct {
	calls  atomic.Int32
	isDown atomic.Bool // fails every call
}

func (p *flakyPayments) Charge(_ context.Context, o order) ([]byte, error) {
	if p.isDown.Load() {
		return nil, bubble.ErrDown
	}
	if o.Price < 0 {
		return nil, errDeclined
	}
	if p.calls.Add(1)%2 == 1 {
		return nil, errors.New("connection refused")
	}
	return fmt.Append(nil, o.Count*o.Price), nil
}

// docs/txnloop.md advises Reject for a bad order, and Retriable for the payment service's other errors.
func TestPaymentOutageDeadLettersOnlyBadOrders(t *testing.T) {
	for name, run := range map[string]bubble.Service{
		"runCharges":      runCharges,
		"runConcurrently": runConcurrently,
		"billShared": func(ctx context.Context, nc *netclient.Client) error {
			return billShared(ctx, nc, txnloop.Each(charge))
		},
	} {
		for downFor, runFor := range map[time.Duration]time.Duration{0: 10 * time.Second, outage.PastRetries: outage.PastRetries + 20*time.Second} {
			t.Run(fmt.Sprint(name, ", down for ", downFor), func(t *testing.T) {
				bubble.Run(t, func(t *testing.T, e *bubble.Env) {
					e.Write(`{"count": 2, "price": 3}`, "garbage", `{"price": -1}`, `{"count": 1, "price": 4}`)
					payments.isDown.Store(downFor > 0)
					defer payments.isDown.Store(false)
					time.AfterFunc(downFor, func() { payments.isDown.Store(false) })
					require.NoError(t, run(e.Within(runFor), e.Client))
					e.RequireCommitted("bills", "6", "4")
					e.RequireCommitted("bad-orders", "garbage", `{"price": -1}`)
				})
			})
		}
	}
}
