package timeout

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
)

func TestPaymentCountsOnlyInItsOrdersPartition(t *testing.T) {
	for partition, want := range []results{{"paid-orders": {"1"}}, {"canceled-orders": {"1"}, "refunds": {"1"}}} {
		withEnv(t, func(t *testing.T, e env) {
			at := time.Now().Add(moment - payWithin) // the deadline is near
			manual := e.Client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
			require.NoError(t, manual.ProduceSync(t.Context(),
				&kgo.Record{Topic: "order-events", Key: []byte("1"), Value: []byte(anOrder), Timestamp: at},
				&kgo.Record{Topic: "order-events", Key: []byte("1"), Value: []byte(aPayment), Timestamp: at, Partition: int32(partition)},
			).FirstErr())
			e.Start(Run)
			<-time.After(2 * moment)
			e.requireResults(want)
		})
	}
}

// TestReminderWaitsForAPaymentBehindAnOpenTransaction has this case with ListEndOffsets.
func TestListCommittedOffsetsMissesAPaymentBehindAnOpenTransaction(t *testing.T) {
	withEnv(t, func(t *testing.T, e env) {
		e.Start(runMerger)
		e.Start(func(ctx context.Context, nc *netclient.Client) error {
			m := &mergeProgress{admin: kadm.NewClient(nc.KgoClient())}
			return runLoops(ctx, nc, func(ctx context.Context, deadline time.Time) (err error) {
				m.listedAt = time.Now()
				if m.ends, err = m.admin.ListCommittedOffsets(ctx, mergedTopics...); err != nil {
					return err
				}
				return m.check(ctx, deadline)
			})
		})
		e.Produce(&kgo.Record{Topic: "order-events", Key: []byte("paid"), Value: []byte(anOrder), Timestamp: time.Now().Add(moment - payWithin)})
		other := e.Client(kgo.TransactionalID("other"), kgo.TransactionTimeout(2*payWithin))
		require.NoError(t, other.BeginTransaction())
		require.NoError(t, other.ProduceSync(t.Context(), &kgo.Record{Topic: "payments", Key: []byte("paid")}).FirstErr())
		e.Write("payments", "paid", "250")
		<-time.After(2 * moment)
		e.requireResults(results{"canceled-orders": {"paid"}})
	})
}
