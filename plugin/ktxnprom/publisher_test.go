package ktxnprom_test

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/plugin/ktxnprom"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txntest"
)

func TestPublisherHasItsOwnAndThePoolsMetrics(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster *txntest.Cluster) {
		ctx := t.Context()
		reg := prometheus.NewPedanticRegistry()
		pub, err := publisher.New(newClient(t, cluster, ktxnprom.New(reg)), "checkout")
		require.NoError(t, err)
		defer pub.Close(ctx)
		require.NoError(t, pub.Initialize(ctx))
		require.NoError(t, pub.Publish(ctx, &kgo.Record{Topic: "orders"}, &kgo.Record{Topic: "orders"}))
		require.Subset(t, scrape(t, reg), map[string]float64{
			"ktxn_transactions_total{outcome=committed}":       1,
			"ktxn_commit_duration_seconds{}":                   1,
			"ktxn_pool_sessions{pool=checkout,state=idle}":     32,
			"ktxn_pool_sessions{pool=checkout,state=acquired}": 0,
			"ktxn_pool_waiters{pool=checkout}":                 0,
			"ktxn_pool_fenced{pool=checkout}":                  0,

			"ktxn_publisher_calls_total{publisher=checkout,result=committed}":           1,
			"ktxn_publisher_call_duration_seconds{publisher=checkout,result=committed}": 1,
			"ktxn_publisher_transactions_total{publisher=checkout}":                     1,
			"ktxn_publisher_repeated_calls_total{publisher=checkout}":                   0,
			"ktxn_publisher_waiters{publisher=checkout,reason=queue}":                   0,
		})

		successor, err := publisher.New(newClient(t, cluster), "checkout")
		require.NoError(t, err)
		defer successor.Close(ctx)
		require.NoError(t, successor.Initialize(ctx))
		time.Sleep(time.Minute) // the bubble's clock
		require.Subset(t, scrape(t, reg), map[string]float64{"ktxn_pool_fenced{pool=checkout}": 1})

		require.NoError(t, pub.Close(ctx))
		require.NotContains(t, scrape(t, reg), "ktxn_pool_fenced{pool=checkout}")
	})
}
