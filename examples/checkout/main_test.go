package main

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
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

// commitSignal is a hook that reports the first EndTxn request.
type commitSignal chan struct{}

func (c commitSignal) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.EndTxn) {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

func TestShutdownFinishesARunningRequest(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, shop.orders, shop.payments))
	committing := make(commitSignal, 1)
	s, err := start(t.Context(), config{kafka: append(cluster.Opts(), kgo.WithHooks(committing)), instance: "a", topics: shop})
	require.NoError(t, err)
	slow := cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay, Delay: 500 * time.Millisecond})
	stopped := make(chan error, 1)
	go func() {
		<-committing
		stopped <- s.stop()
	}()
	r, err := s.order(context.WithoutCancel(t.Context()), "1", "tea")
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, r.status, r.body)
	require.NoError(t, <-stopped)
	require.Equal(t, 1, slow.Hits())
}

func TestListenNeedsBrokers(t *testing.T) {
	require.ErrorContains(t, listenAndServe(t.Context(), "", "127.0.0.1:0", "a"), "-brokers")
}
