package netclient_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// producersAtNode0 returns n producers of one netclient. Node 0 is their coordinator, and each has committed once.
func producersAtNode0(t *testing.T, cluster *txntest.Cluster, n int, opts ...kgo.Opt) (all []*producer.Producer) {
	t.Helper()
	nc, err := cluster.NewClient(opts...)
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	for i := range n {
		id := fmt.Sprint("id-", i)
		p, err := producer.NewTransactional(nc, id)
		require.NoError(t, err)
		t.Cleanup(func() { _ = p.Close(context.Background()) })
		require.NoError(t, p.Initialize(t.Context()))
		require.NoError(t, cluster.MoveCoordinator(id, 0))
		commitOne(t, p)
		all = append(all, p)
	}
	return all
}

func commitOne(t *testing.T, p *producer.Producer) {
	t.Helper()
	require.NoError(t, p.Begin(t.Context()))
	p.Produce(t.Context(), &kgo.Record{Topic: "out"}, nil)
	require.NoError(t, p.Commit(t.Context()))
}

// The check for lost markers has a deadline that ends its request before the read timeout does.
func TestIDsLeaveAFrozenCoordinatorTogether(t *testing.T) {
	for _, repair := range []bool{true, false} {
		t.Run(fmt.Sprint("repair ", repair), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(3), txntest.SeedTopics(1, "out"))
				require.NoError(t, cluster.MoveLeader("out", 0, 1))
				all := producersAtNode0(t, cluster, 16, netclient.RepairLostMarkers(repair))
				time.Sleep(5 * time.Second) // the bubble's clock
				require.NoError(t, cluster.FreezeNode(0))
				began := time.Now()
				for _, p := range all {
					commitOne(t, p)
				}
				require.Less(t, time.Since(began), 30*time.Second)
			})
		})
	}
}

func TestEachBriefRejectionOfLoginsIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "out"), txntest.Superuser("PLAIN", "user", "secret"))
		p := producersAtNode0(t, cluster, 1)[0]
		for range 3 {
			time.Sleep(15 * time.Second) // the bubble's clock
			cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore})
			rejected := cluster.Inject(txntest.Fault{
				Key: int16(kmsg.SASLAuthenticate), Node: txntest.AnyNode, Times: 2, Action: txntest.Answer, Code: kerr.SaslAuthenticationFailed.Code,
			})
			commitOne(t, p)
			require.Equal(t, 2, rejected.Hits())
		}
	})
}

// Before TV2, the coordinator rejects the new partition with PRODUCER_FENCED while the other record is in flight.
func TestTimeoutFencesNoRecordInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "out", "other"), txntest.TransactionVersion(0))
		p := producersAtNode0(t, cluster, 1)[0]
		require.NoError(t, p.Begin(t.Context()))
		require.NoError(t, p.ProduceSync(t.Context(), &kgo.Record{Topic: "out"}).FirstErr())
		time.Sleep(2 * time.Minute) // the bubble's clock

		cut := cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Times: -1, Action: txntest.CutAfter})
		errs := make(chan error, 2)
		for _, topic := range []string{"out", "other"} {
			p.Produce(t.Context(), &kgo.Record{Topic: topic}, func(_ *kgo.Record, err error) { errs <- err })
			synctest.Wait()
		}
		for range 2 {
			err := <-errs
			require.ErrorIs(t, err, kerr.ProducerFenced)
			require.True(t, txnsession.IsAbortable(err) && !txnsession.IsFenced(err), "%v", err)
		}
		require.Positive(t, cut.Hits())
		cut.Remove()
		require.NoError(t, p.Abort(t.Context()))
		commitOne(t, p)
	})
}
