package main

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
	"github.com/ktxn/ktxn/shareconsumer"
)

// The next function is the code of docs/recipes/share-dead-letters.md.

func billOrDeadLetter(ctx context.Context, r *shareconsumer.Record) (*kgo.Record, error) {
	var o order
	if err := json.Unmarshal(r.Value, &o); err != nil {
		return r.DeadLetter("bad-orders", err), nil
	}
	receipt, err := payments.Charge(ctx, o)
	if errors.Is(err, errDeclined) { // the payment service will never accept this order
		return r.DeadLetter("bad-orders", err), nil
	} else if err != nil {
		return nil, err // the order is not at fault, so the worker retries it
	}
	return &kgo.Record{Topic: "bills", Key: r.Key, Value: receipt}, nil
}

type order struct{ Count, Price int }

var errDeclined = errors.New("the card was declined")

// payments declines orders with a negative price.
var payments paymentService

type paymentService struct {
	isDown atomic.Bool // fails every call
}

func (p *paymentService) Charge(_ context.Context, o order) ([]byte, error) {
	if p.isDown.Load() {
		return nil, bubble.ErrDown
	}
	if o.Price < 0 {
		return nil, errDeclined
	}
	return fmt.Append(nil, o.Count*o.Price), nil
}

func TestPaymentOutageDeadLettersOnlyBadOrders(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Write(`{"count": 2, "price": 3}`, "garbage", `{"price": -1}`, `{"count": 1, "price": 4}`)
		payments.isDown.Store(true)
		defer payments.isDown.Store(false)
		time.AfterFunc(outage.PastRetries, func() { payments.isDown.Store(false) })
		require.NoError(t, run(e.Within(outage.PastRetries+20*time.Second), e.Client, "biller", billOrDeadLetter))
		e.RequireCommitted("bills", "6", "4")
		e.RequireCommitted("bad-orders", "garbage", `{"price": -1}`)
	})
}

// docs/recipes/share-worker.md advises returning a dead letter instead of an error.
func TestBadOrderDelaysNoOtherForLongAndEndsOnlyWithADeadLetter(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("", "tea")
		require.NoError(t, run(e.Within(time.Minute), e.Client, "biller", func(ctx context.Context, r *shareconsumer.Record) (*kgo.Record, error) {
			if len(r.Value) == 0 && !isFollowed {
				return nil, errors.New("the order is empty")
			}
			return billOrder(ctx, r)
		}))
		e.RequireCommitted("bills", "tea")
		e.RequireCommitted("bad-orders", bubble.IfFollowed(isFollowed, []string{""}, nil)...)
	})
}
