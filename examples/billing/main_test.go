package main

import (
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestBillIsIdempotent(t *testing.T) {
	order := &kgo.Record{Topic: "orders", Value: []byte(`{"count": 2, "price": 3}`)}
	result, err := txnlooptest.Replay(t.Context(), txnloop.Each(bill), order)
	require.NoError(t, err)
	require.Equal(t, "6", string(result.Output[0].Value))
	require.Empty(t, result.Rejected)
}

func TestBill(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders", "bills"))
	orders := []*kgo.Record{{Topic: "orders", Value: []byte(`{"count": 2, "price": 3}`)}}
	require.NoError(t, txnlooptest.Run(t.Context(), cluster, txnloop.Each(bill), orders))
	bills, err := cluster.ReadCommitted(t.Context(), "bills")
	require.NoError(t, err)
	require.Equal(t, "6", string(bills[0].Value))
}

func TestBillOnceAfterLostResponse(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders", "bills"))
	// The first commit is applied, but the connection breaks before the response.
	lost := cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutAfter})
	orders := []*kgo.Record{{Topic: "orders", Value: []byte(`{}`)}}
	require.NoError(t, txnlooptest.Run(t.Context(), cluster, txnloop.Each(bill), orders))
	bills, err := cluster.ReadCommitted(t.Context(), "bills")
	require.NoError(t, err)
	require.Len(t, bills, 1)
	require.Equal(t, 1, lost.Hits())
}

func TestServiceRunsUntilSIGTERM(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders", "bills", "bad-orders"))
	input, err := kgo.NewClient(append(cluster.Opts(), kgo.DefaultProduceTopic("orders"))...)
	require.NoError(t, err)
	defer input.Close()
	require.NoError(t, input.ProduceSync(t.Context(), kgo.StringRecord("no JSON"), kgo.StringRecord(`{"count": 2, "price": 4}`)).FirstErr())
	defer func(args []string) { os.Args = args }(os.Args)
	os.Args = append([]string{"billing"}, cluster.ListenAddrs()...)
	var service sync.WaitGroup
	service.Go(main) // an error exits the test binary with status 1
	for topic, want := range map[string]string{"bills": "8", "bad-orders": "no JSON"} {
		require.Eventually(t, func() bool {
			got, err := cluster.ReadCommitted(t.Context(), topic)
			return err == nil && len(got) == 1 && string(got[0].Value) == want
		}, 30*time.Second, 10*time.Millisecond, topic)
	}
	self, err := os.FindProcess(os.Getpid())
	require.NoError(t, err)
	require.NoError(t, self.Signal(syscall.SIGTERM))
	service.Wait()
}
