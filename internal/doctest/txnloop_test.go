package doctest_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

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
	loop, err := txnloop.New(nc, txnloop.ShareGroup("shared-billing", []string{"orders"}), bill,
		txnloop.DeadLetters("bad-orders"), txnloop.DeadLetterDropped())
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func TestShareLoopReadsEarlierCommittedOrders(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("orders-0")
		e.begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.write("tea", "garbage")
		require.NoError(t, billShared(e.timeout(10*time.Second), e.nc, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if string(r.Value) == "garbage" {
				tx.Reject(r, errors.New("not an order"))
				return nil
			}
			tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
			return nil
		})))
		e.requireCommitted("bills", "tea")
		e.requireCommitted("bad-orders", "garbage")
	})
}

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

func chargeUpToFiveTimes(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	err := charge(ctx, tx, r)
	if err != nil && tx.Attempt(r) >= 5 {
		tx.Reject(r, err)
		return nil
	}
	return txnloop.RetryAfter(err, time.Minute) // nil if err is nil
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

func readiness(loop *txnloop.Loop) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if status := loop.Status(); !status.Ready {
			http.Error(w, fmt.Sprintf("%+v", status), http.StatusServiceUnavailable)
		}
	}
}

var errDeclined = errors.New("the card was declined")

// payments declines orders with a negative price, and fails every other call for the rest.
var payments flakyPayments

type flakyPayments struct {
	calls  atomic.Int32
	isDown atomic.Bool // fails every call
}

func (p *flakyPayments) Charge(_ context.Context, o order) ([]byte, error) {
	if p.isDown.Load() {
		return nil, errDown
	}
	if o.Price < 0 {
		return nil, errDeclined
	}
	if p.calls.Add(1)%2 == 1 {
		return nil, errors.New("connection refused")
	}
	return fmt.Append(nil, o.Count*o.Price), nil
}

func TestChargesAreRetriedOrRejected(t *testing.T) {
	for _, run := range []func(context.Context, *netclient.Client) error{runCharges, runConcurrently} {
		withCluster(t, func(t *testing.T, e *env) {
			e.write(`{"count": 2, "price": 3}`, "garbage", `{"price": -1}`, `{"count": 1, "price": 4}`)
			require.NoError(t, run(e.timeout(10*time.Second), e.nc))
			e.requireCommitted("bills", "6", "4")
			e.requireCommitted("bad-orders", "garbage", `{"price": -1}`)
		})
	}
}

func TestFifthFailedChargeIsRejected(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.write(`{"count": 2, "price": 3}`)
		var calls []time.Time
		loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("charges", []string{"orders"}),
			txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				calls = append(calls, time.Now())
				payments.calls.Store(0) // the next call fails
				return chargeUpToFiveTimes(ctx, tx, r)
			}), txnloop.DeadLetters("bad-orders"))
		require.NoError(t, err)
		require.NoError(t, loop.Run(e.timeout(5*time.Minute)))
		require.Len(t, calls, 5)
		require.GreaterOrEqual(t, calls[4].Sub(calls[0]), 4*time.Minute, "a shorter outage rejects no order")
		e.requireCommitted("bad-orders", `{"count": 2, "price": 3}`)
	})
}

func TestReadinessFollowsTheLoop(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		var loop *txnloop.Loop
		probe := func() int {
			response := httptest.NewRecorder()
			readiness(loop)(response, nil)
			return response.Code
		}
		var whileRunning int
		loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("g", []string{"orders"}), func(context.Context, *txnloop.Tx, []*kgo.Record) error {
			whileRunning = probe()
			return nil
		})
		require.NoError(t, err)
		require.Equal(t, http.StatusServiceUnavailable, probe())
		e.write("tea")
		require.NoError(t, loop.Run(e.timeout(10*time.Second)))
		require.Equal(t, http.StatusOK, whileRunning)
	})
}

type order struct{ Count, Price int }
