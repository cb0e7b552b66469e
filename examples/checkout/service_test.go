package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

// instance is the service's endpoints without a server, so that they can run in a bubble of testing/synctest.
type instance struct {
	*testing.T
	cluster *txntest.Cluster
	handler http.Handler
}

func inBubble(t *testing.T, test func(*instance)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		test(newInstance(t, txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, shop.orders, shop.payments))))
	})
}

func newInstance(t *testing.T, cluster *txntest.Cluster) *instance {
	t.Helper()
	nc, err := cluster.NewClient()
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	pub, err := startPublisher(t.Context(), nc, "a")
	require.NoError(t, err)
	t.Cleanup(func() { _ = pub.Close(context.Background()) }) // fails if the test has left a commit unresolved
	return &instance{t, cluster, endpoints(pub, shop, prometheus.NewRegistry())}
}

func (in *instance) status(method, target string) int {
	recorder := httptest.NewRecorder()
	in.handler.ServeHTTP(recorder, httptest.NewRequestWithContext(in.Context(), method, target, http.NoBody))
	return recorder.Code
}

// order returns the status of a request whose ID, item and amount all have this value.
func (in *instance) order(value string) int {
	return in.status(http.MethodPost, "/orders?"+url.Values{"id": {value}, "item": {value}, "amount": {value}}.Encode())
}

func (in *instance) requireCommitted(values ...string) {
	in.Helper()
	for _, topic := range []string{shop.orders, shop.payments} {
		records, err := in.cluster.ReadCommitted(in.Context(), topic)
		require.NoError(in, err)
		require.ElementsMatch(in, values, testkit.Values(records))
	}
}

func TestOrderCanBeRetriedAfterAnOutage(t *testing.T) {
	inBubble(t, func(in *instance) {
		restore, err := in.cluster.TakeOffline(shop.payments, 0)
		require.NoError(in, err)
		require.Equal(in, http.StatusServiceUnavailable, in.order("tea"))
		require.Equal(in, http.StatusOK, in.status(http.MethodGet, "/readyz"))
		restore()
		time.Sleep(time.Minute) // the bubble's clock
		require.Equal(in, http.StatusCreated, in.order("tea"))
		in.requireCommitted("tea")
	})
}

func TestOnlyAnInvalidOrderGetsAClientError(t *testing.T) {
	inBubble(t, func(in *instance) {
		require.Equal(in, http.StatusBadRequest, in.order(""))
		for code, status := range map[*kerr.Error]int{
			kerr.InvalidRecord:            http.StatusUnprocessableEntity,
			kerr.TopicAuthorizationFailed: http.StatusServiceUnavailable,
		} {
			fault := in.cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: code.Code})
			require.Equal(in, status, in.order("tea"))
			fault.Remove()
		}
		require.Equal(in, http.StatusCreated, in.order(strings.Repeat("x", 1000)))
	})
}

func TestUnknownOutcomeIsReportedAsSuch(t *testing.T) {
	inBubble(t, func(in *instance) {
		in.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Times: -1, Action: txntest.CutAfter})
		require.Equal(in, http.StatusInternalServerError, in.order("tea"))
		in.requireCommitted("tea")
	})
}

func TestTakeoverFailsOnlyTheReadinessProbe(t *testing.T) {
	inBubble(t, func(predecessor *instance) {
		successor := newInstance(predecessor.T, predecessor.cluster)
		time.Sleep(20 * time.Second) // the bubble's clock
		require.Equal(successor, http.StatusServiceUnavailable, predecessor.status(http.MethodGet, "/readyz"))
		require.Equal(successor, http.StatusOK, predecessor.status(http.MethodGet, "/livez"))
		require.Equal(successor, http.StatusServiceUnavailable, predecessor.order("tea"))
		require.Equal(successor, http.StatusCreated, successor.order("tea"))
		successor.requireCommitted("tea")
	})
}
