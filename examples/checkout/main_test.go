package main

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(kafkatest.Main(m)) }

var shop = topics{"orders", "payments"}

func requireDemonstration(t *testing.T, brokers string) {
	t.Helper()
	var out strings.Builder
	require.NoError(t, demonstrate(t.Context(), brokers, &out))
	require.Regexp(t, `broke [1-9]\d* connections`, out.String())
	require.Regexp(t, `ktxn_publisher_calls_total.*result="rejected"} 1\n`, out.String())
	require.Contains(t, out.String(), "each once and with its payment")
}

func TestEmbedded(t *testing.T) { requireDemonstration(t, "") }

func TestRealKafka(t *testing.T) {
	requireDemonstration(t, strings.Join(kafkatest.Shared(t, kafkatest.Latest()).Seeds(), ","))
}

func TestVerifyFindsEachContradiction(t *testing.T) {
	cluster, err := examplekit.Open(t.Context(), "")
	require.NoError(t, err)
	defer cluster.Close()
	require.NoError(t, cluster.CreateTopics(t.Context(), 1, nil, shop.orders, shop.payments))
	client, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	defer client.Close()
	write := func(topic string) {
		require.NoError(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Key: []byte("0")}).FirstErr())
	}
	verifyWith := func(status int) error {
		statuses := make([]int, demoOrders)
		statuses[0], statuses[oversizedID] = status, http.StatusUnprocessableEntity
		_, err := verify(t.Context(), cluster, shop, statuses)
		return err
	}

	require.ErrorContains(t, verifyWith(http.StatusCreated), "0 records")
	write(shop.orders)
	require.ErrorContains(t, verifyWith(http.StatusCreated), "0 payments")
	write(shop.payments)
	require.NoError(t, verifyWith(http.StatusCreated))
	require.NoError(t, verifyWith(http.StatusInternalServerError))
	require.ErrorContains(t, verifyWith(http.StatusServiceUnavailable), "status 503")
	write(shop.orders)
	write(shop.payments)
	require.ErrorContains(t, verifyWith(http.StatusCreated), "2 records")
}

func TestListenNeedsBrokers(t *testing.T) {
	require.ErrorContains(t, listenAndServe(t.Context(), "", "127.0.0.1:0", "a"), "-brokers")
}
