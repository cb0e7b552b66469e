package doctest_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func startPublisher(ctx context.Context, nc *netclient.Client, instance string) (*publisher.Publisher, error) {
	pub, err := publisher.New(nc, "checkout-"+instance) // checkout-a-0 to checkout-a-31
	if err != nil {
		return nil, err
	}
	if err := pub.Initialize(ctx); err != nil {
		return nil, errors.Join(err, pub.Close(ctx))
	}
	return pub, nil
}

func checkoutHandler(pub *publisher.Publisher, shutDown context.CancelCauseFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 5*time.Second)
		defer cancel()
		id := []byte(r.FormValue("id"))
		order := &kgo.Record{Topic: "orders", Key: id, Value: []byte(r.FormValue("item"))}
		payment := &kgo.Record{Topic: "payments", Key: id, Value: []byte(r.FormValue("amount"))}

		err := pub.Publish(ctx, order, payment)
		switch {
		case err == nil: // both are committed, once
			w.WriteHeader(http.StatusCreated)
		case txnsession.IsNotCommitted(err): // a retry is safe
			http.Error(w, "the order was not placed", http.StatusServiceUnavailable)
		default: // IsOutcomeUnknown: a retry can place the order twice
			http.Error(w, "the order may have been placed; check before you retry", http.StatusInternalServerError)
		}
		if txnsession.IsFatal(err) {
			shutDown(err) // the publisher has stopped, as after a takeover of its prefix
		}
	}
}

// checkoutService runs the guide's handler.
type checkoutService struct {
	handler http.Handler
	running context.Context // done once the handler has shut the service down
}

func (e *env) startCheckout() checkoutService {
	pub, err := startPublisher(e.t.Context(), e.nc, "a")
	require.NoError(e.t, err)
	e.t.Cleanup(func() { _ = pub.Close(e.t.Context()) }) // fails if the test has left a commit unresolved
	running, shutDown := context.WithCancelCause(e.t.Context())
	return checkoutService{checkoutHandler(pub, shutDown), running}
}

// order returns the status of a request whose order and payment both have this value.
func (s checkoutService) order(value string) int {
	target := "/orders?id=" + value + "&item=" + value + "&amount=" + value
	response := httptest.NewRecorder()
	s.handler.ServeHTTP(response, httptest.NewRequestWithContext(s.running, http.MethodPost, target, http.NoBody))
	return response.Code
}

func TestCheckoutCommitsConcurrentRequests(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		service := e.startCheckout()
		orders := strings.Fields("a b c d e f g h i j k l")
		var requests sync.WaitGroup
		for _, o := range orders {
			requests.Go(func() { assert.Equal(t, http.StatusCreated, service.order(o)) })
		}
		requests.Wait()
		e.requireCommitted("orders", orders...)
		e.requireCommitted("payments", orders...)
	})
}

func TestCheckoutCanBeRetriedAfterAnOutage(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		service := e.startCheckout()
		restore, err := e.cluster.TakeOffline("payments", 0)
		require.NoError(t, err)
		require.Equal(t, http.StatusServiceUnavailable, service.order("tea"))
		restore()
		time.Sleep(time.Minute) // the bubble's clock
		require.Equal(t, http.StatusCreated, service.order("tea"))
		e.requireCommitted("orders", "tea")
		e.requireCommitted("payments", "tea")
	})
}

func TestCheckoutReportsAnUnknownOutcome(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		service := e.startCheckout()
		e.cluster.Inject(txntest.Fault{Key: kmsg.EndTxn.Int16(), Node: txntest.AnyNode, Times: -1, Action: txntest.CutAfter})
		require.Equal(t, http.StatusInternalServerError, service.order("tea"))
		require.NoError(t, service.running.Err())
		e.requireCommitted("orders", "tea")
	})
}

func TestCheckoutShutsDownAfterATakeover(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		predecessor := e.startCheckout()
		successor := e.startCheckout()
		time.Sleep(time.Minute) // the bubble's clock
		require.Equal(t, http.StatusServiceUnavailable, predecessor.order("tea"))
		require.True(t, txnsession.IsFenced(context.Cause(predecessor.running)))
		require.Equal(t, http.StatusCreated, successor.order("tea"))
		e.requireCommitted("orders", "tea")
	})
}
