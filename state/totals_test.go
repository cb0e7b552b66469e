package state_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// docs/state.md shows Total, addOrder, runTotals and TestAddOrder.

type Total struct {
	Cents int64 `json:"cents"`
}

func addOrder(totals *state.Table[Total]) txnloop.Handler {
	return txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		var order struct{ Cents int64 }
		if err := json.Unmarshal(r.Value, &order); err != nil {
			tx.Reject(r, err)
			return nil
		}
		total, _, err := totals.Get(tx, r) // the zero Total for a new key
		if errors.Is(err, state.ErrNoKey) {
			tx.Reject(r, err)
			return nil
		} else if err != nil {
			return err // the order is not at fault, so the loop retries it
		}
		total.Cents += order.Cents
		return totals.Set(tx, r, total)
	})
}

func runTotals(ctx context.Context, nc *netclient.Client) error {
	totals := state.NewTable("order-totals", state.JSON[Total]())
	if err := totals.CreateChangelog(ctx, nc, "orders"); err != nil {
		return err
	}
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("totals", []string{"orders"}),
		addOrder(totals), totals.Opt(), txnloop.DeadLetters("bad-orders"))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func TestAddOrder(t *testing.T) {
	values := txnlooptest.NewTable(state.JSON[Total]())
	require.NoError(t, values.Set([]byte("7"), Total{Cents: 100}))

	handler := addOrder(state.NewTable("order-totals", state.JSON[Total]()))
	_, err := values.Replay(t.Context(), handler, &kgo.Record{Key: []byte("7"), Value: []byte(`{"cents": 250}`)})
	require.NoError(t, err)
	total, _, err := values.Get([]byte("7"))
	require.NoError(t, err)
	require.Equal(t, Total{Cents: 350}, total)
}

func TestBadOrdersAreRejectedWithoutDelay(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Write(`{"cents": 1}`) // no key
		e.WriteKeyed("orders", "garbage", "7")
		e.WriteKeyed("orders", `{"cents": 100}`, "7")
		require.NoError(t, runTotals(e.Within(10*time.Second), e.Client))
		e.RequireCommitted("bad-orders", `{"cents": 1}`, "garbage")
		requireTotal(e, "order-totals", 100)
	})
}

// registryCodec cannot decode until its schema registry is back.
type registryCodec struct {
	state.Codec[Total]
	backAt time.Time
}

func (c registryCodec) Decode(data []byte) (Total, error) {
	if time.Now().Before(c.backAt) {
		return Total{}, txnloop.Retriable(errors.New("the registry is down"))
	}
	return c.Codec.Decode(data)
}

// unmarkedCodec is a registryCodec whose errors are not retriable.
type unmarkedCodec struct{ registryCodec }

func (c unmarkedCodec) Decode(data []byte) (Total, error) {
	total, err := c.registryCodec.Decode(data)
	if err != nil {
		return total, errors.New(err.Error())
	}
	return total, nil
}

// A new customer has no value to decode, so that order succeeds during the outage.
// docs/state.md advises marking the error with Retriable, and returning it.
func TestRegistryOutageDeadLettersOrdersUnlessItsErrorIsMarkedAndReturned(t *testing.T) {
	rejectAll := func(totals *state.Table[Total]) txnloop.Handler {
		return txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if _, _, err := totals.Get(tx, r); err != nil {
				tx.Reject(r, err)
				return nil
			}
			return addOrder(totals)(ctx, tx, []*kgo.Record{r})
		})
	}
	const order = `{"cents": 100}`
	for name, c := range map[string]struct {
		isMarked bool
		handler  func(*state.Table[Total]) txnloop.Handler
		letters  []string
	}{
		"marked and returned":     {true, addOrder, nil},
		"the error is not marked": {false, addOrder, []string{order}},
		"every error is rejected": {true, rejectAll, []string{order}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.WriteKeyed("orders", order, "7", "7", "8")
				registry := registryCodec{state.JSON[Total](), time.Now().Add(3 * time.Minute)}
				var codec state.Codec[Total] = registry
				if !c.isMarked {
					codec = unmarkedCodec{registry}
				}
				totals := state.NewTable("order-totals", codec)
				require.NoError(t, totals.CreateChangelog(t.Context(), e.Client, "orders"))
				loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("totals", []string{"orders"}),
					c.handler(totals), totals.Opt(), txnloop.ProbeAhead(), txnloop.DeadLetters("bad-orders"))
				require.NoError(t, err)
				require.NoError(t, loop.Run(e.Within(4*time.Minute)))
				require.EqualValues(t, 3, loop.Stats().Records)
				e.RequireCommitted("bad-orders", c.letters...)
				if c.letters == nil {
					require.Positive(t, loop.Stats().Retries, "the outage has hit an order")
					got, err := loadTotals(e.Within(time.Minute), e.Client, "order-totals")
					require.NoError(t, err)
					require.Equal(t, map[string]Total{"7": {200}, "8": {100}}, got)
				}
			})
		})
	}
}
