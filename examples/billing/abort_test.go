package main

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

func TestOnlyReadCommittedHidesTheBillOfAnAbortedTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "orders", "bills"))
		rejected := cluster.Inject(txntest.Fault{
			Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TransactionAbortable.Code,
		})
		orders := []*kgo.Record{{Topic: "orders", Value: []byte(`{"count": 2, "price": 3}`)}}
		require.NoError(t, txnlooptest.Run(t.Context(), cluster, txnloop.Each(bill), orders))
		require.Equal(t, 1, rejected.Hits())

		require.Equal(t, []string{"6"}, readBills(t, cluster, kgo.FetchIsolationLevel(kgo.ReadCommitted())))
		require.Equal(t, []string{"6", "6"}, readBills(t, cluster))
	})
}

// readBills appends a last record to the topic, and returns the values that a consumer sees before it.
func readBills(t *testing.T, cluster *txntest.Cluster, opts ...kgo.Opt) (bills []string) {
	opts = append(opts, kgo.ConsumeTopics("bills"))
	client, err := kgo.NewClient(append(cluster.Opts(), opts...)...)
	require.NoError(t, err)
	defer client.Close()
	last := &kgo.Record{Topic: "bills"}
	require.NoError(t, client.ProduceSync(t.Context(), last).FirstErr())
	for {
		fetches := client.PollFetches(t.Context())
		require.NoError(t, fetches.Err())
		for r := range fetches.RecordsAll() {
			if r.Offset == last.Offset {
				return bills
			}
			if r.Value != nil { // not the last record of an earlier call
				bills = append(bills, string(r.Value))
			}
		}
	}
}
