package main

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// The cluster is the test's own, because the recipe's topics and group have fixed names.
func TestBillsAreExactOnKafkaThroughFaultsRebalancesAndAKill(t *testing.T) {
	cluster := kafkatest.Own(t, kafkatest.Latest())
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	require.NoError(t, cluster.CreateTopic(ctx, "orders", 4))
	require.NoError(t, cluster.CreateTopic(ctx, "bills", 1))
	client, err := kgo.NewClient(append(cluster.Opts(), kgo.ConsumeTopics("bills"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	require.NoError(t, err)
	defer client.Close()

	var orders []string
	order := func() {
		for key := range 8 {
			value := strconv.Itoa(len(orders))
			require.NoError(t, client.ProduceSync(ctx, &kgo.Record{Topic: "orders", Key: []byte(strconv.Itoa(key)), Value: []byte(value)}).FirstErr())
			orders = append(orders, value)
		}
	}
	billed := make(map[string]bool)
	awaitBills := func() {
		for len(billed) < len(orders) {
			fetches := client.PollFetches(ctx)
			require.NoError(t, fetches.Err(), "%d of %d orders are billed", len(billed), len(orders))
			fetches.EachRecord(func(r *kgo.Record) { billed[string(r.Value)] = true })
		}
	}
	newNetwork := func() *faultnet.Net {
		network := faultnet.New()
		t.Cleanup(network.Close)
		return network
	}

	network := newNetwork()
	rejected := network.Inject(faultnet.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.IllegalGeneration.Code})
	lost := network.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutAfter, Skip: 1}) // the first is the abort
	first := start(t, network, cluster.Opts(), "biller", billOrder)
	order()
	awaitBills()

	second := start(t, newNetwork(), cluster.Opts(), "other", billOrder)
	for second.calls.Load() == 0 {
		order()
		awaitBills()
	}
	require.Equal(t, 1, rejected.Hits())
	require.Equal(t, 1, lost.Hits())

	cut := network.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutBefore, Times: faultnet.Forever})
	order()
	require.NoError(t, network.Wait(ctx, func([]faultnet.Request) bool { return cut.Hits() > 0 }))
	first.kill()
	successor := start(t, newNetwork(), cluster.Opts(), "biller", billOrder)
	order()
	awaitBills()

	require.NoError(t, second.stop())
	order()
	awaitBills()
	require.NoError(t, successor.stop())
	bills, err := readback.Committed(ctx, cluster.Opts(), "bills")
	require.NoError(t, err)
	requireOneBillEach(t, orders, bills)
}
