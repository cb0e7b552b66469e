package state_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

// docs/state.md shows Customer, runInvoices and addCustomer, and docs/reference/state.md shows serveCustomers.

type Customer struct {
	Name string `json:"name"`
}

func runInvoices(ctx context.Context, nc *netclient.Client) error {
	customers, err := state.NewView(nc, "customers", state.JSON[Customer]())
	if err != nil {
		return err
	}
	running, ctx := errgroup.WithContext(ctx)
	running.Go(func() error { return customers.Run(ctx) })
	running.Go(func() error {
		if err := customers.Sync(ctx); err != nil { // a long load would exceed the handler's timeout
			return err
		}
		loop, err := txnloop.New(nc, txnloop.ConsumerGroup("enrich-orders", []string{"orders"}),
			addCustomer(customers), txnloop.DeadLetters("bad-orders"))
		if err != nil {
			return err
		}
		return loop.Run(ctx)
	})
	return running.Wait()
}

func addCustomer(customers *state.View[Customer]) txnloop.Handler {
	return txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, order *kgo.Record) error {
		customer, ok, err := customers.Get(ctx, order.Key)
		if err == nil && !ok { // the customer may have just been added
			if err := customers.Sync(ctx); err != nil {
				return txnloop.Retriable(err)
			}
			customer, ok, err = customers.Get(ctx, order.Key)
		}
		switch {
		case err != nil:
			return err
		case !ok:
			tx.Reject(order, errors.New("unknown customer"))
		default:
			invoice := fmt.Appendf(nil, "%s for %s", order.Value, customer.Name)
			tx.Produce(ctx, &kgo.Record{Topic: "invoices", Key: order.Key, Value: invoice}, nil)
		}
		return nil
	})
}

func serveCustomers(mux *http.ServeMux, customers *state.View[Customer]) {
	mux.HandleFunc("GET /customers/{id}", func(w http.ResponseWriter, r *http.Request) {
		switch customer, ok, err := customers.Get(r.Context(), []byte(r.PathValue("id"))); {
		case err != nil:
			http.Error(w, "cannot read the customer", http.StatusInternalServerError)
		case !ok:
			http.NotFound(w, r)
		default:
			_ = json.NewEncoder(w).Encode(customer)
		}
	})
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if !customers.Status().Loaded {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
}

func withCustomers(t *testing.T, test func(*testing.T, *bubble.Env)) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Produce(
			&kgo.Record{Topic: "customers", Key: []byte("7"), Value: []byte(`{"name":"the corner cafe"}`)},
			&kgo.Record{Topic: "orders", Key: []byte("7"), Value: []byte("tea")},
			&kgo.Record{Topic: "orders", Key: []byte("8"), Value: []byte("cake")},
		)
		test(t, e)
	}, txntest.SeedTopics(1, "customers"))
}

func TestInvoicesNameTheirCustomers(t *testing.T) {
	withCustomers(t, func(t *testing.T, e *bubble.Env) {
		require.NoError(t, runInvoices(e.Within(10*time.Second), e.Client))
		e.RequireCommitted("invoices", "tea for the corner cafe")
		e.RequireCommitted("bad-orders", "cake")
	})
}

func TestOrderOfACustomerThatTheViewStillLacksIsNotRejected(t *testing.T) {
	withCustomers(t, func(t *testing.T, e *bubble.Env) {
		// With these options, the broker holds each fetch for 5 s, so the view is behind.
		customers, err := state.NewView(e.Client, "customers", state.JSON[Customer](), kgo.FetchMinBytes(1<<20), kgo.FetchMaxWait(5*time.Second))
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error, 1)
		go func() { stopped <- customers.Run(ctx) }()
		defer func() { stop(); require.NoError(t, <-stopped) }()
		require.NoError(t, customers.Sync(ctx))

		e.WriteKeyed("customers", `{"name":"the bakery"}`, "8")
		_, isKnown, err := customers.Get(ctx, []byte("8"))
		require.NoError(t, err)
		require.False(t, isKnown, "without Sync")
		result, err := txnlooptest.Call(ctx, addCustomer(customers), kgo.KeyStringRecord("8", "cake"))
		require.NoError(t, err)
		require.Empty(t, result.Rejected)
		require.Len(t, result.Output, 1)
	})
}

func TestCustomersAreServedOverHTTP(t *testing.T) {
	withCustomers(t, func(t *testing.T, e *bubble.Env) {
		customers, err := state.NewView(e.Client, "customers", state.JSON[Customer]())
		require.NoError(t, err)
		mux := http.NewServeMux()
		serveCustomers(mux, customers)
		get := func(path string) *httptest.ResponseRecorder {
			w := httptest.NewRecorder()
			mux.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil))
			return w
		}
		require.Equal(t, http.StatusServiceUnavailable, get("/ready").Code)
		var running errgroup.Group
		ctx := e.Within(10 * time.Second)
		running.Go(func() error { return customers.Run(ctx) })
		require.JSONEq(t, `{"name":"the corner cafe"}`, get("/customers/7").Body.String())
		require.Equal(t, http.StatusNotFound, get("/customers/8").Code)
		require.Equal(t, http.StatusOK, get("/ready").Code)
		require.NoError(t, running.Wait())
	})
}
