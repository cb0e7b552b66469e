package timeout

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// runWaiting is RunMerged without the merging loop, which a test stops separately.
func runWaiting(ctx context.Context, nc *netclient.Client) error {
	progress := &mergeProgress{admin: kadm.NewClient(nc.KgoClient())}
	return runLoops(ctx, nc, progress.check)
}

var (
	overtaken = results{"canceled-orders": {"paid", "unpaid"}}
	inOrder   = results{"paid-orders": {"paid"}, "canceled-orders": {"unpaid"}}
)

func TestReminderOvertakesAnUnmergedPaymentUnlessItWaits(t *testing.T) {
	for name, c := range map[string]struct {
		run  func(context.Context, *netclient.Client) error
		want results
	}{"without the wait": {Run, overtaken}, "with the wait": {runWaiting, inOrder}} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, func(_ *testing.T, e env) {
				e.Start(c.run)
				stopMerger := e.Start(runMerger)
				e.Write("orders", "paid", `"tea"`)
				e.Write("orders", "unpaid", `"tea"`)
				e.Await("order-reminders", 2)
				stopMerger()
				e.Write("payments", "paid", "250")
				<-time.After(payWithin + moment)
				e.Start(runMerger)
				<-time.After(moment)
				e.requireResults(c.want)
			})
		})
	}
}

func TestReminderWaitsForAPaymentBehindAnOpenTransaction(t *testing.T) {
	for _, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort} {
		t.Run(fmt.Sprint("commit=", end), func(t *testing.T) {
			withEnv(t, func(t *testing.T, e env) {
				e.Start(RunMerged)
				e.Write("orders", "paid", `"tea"`)
				e.Write("orders", "unpaid", `"tea"`)
				other := e.Client(kgo.TransactionalID("other"), kgo.TransactionTimeout(2*payWithin), kgo.RecordPartitioner(kgo.ManualPartitioner()))
				block := func() {
					for partition := range int32(2) {
						require.NoError(t, other.ProduceSync(t.Context(), &kgo.Record{Topic: "payments", Partition: partition}).FirstErr())
					}
				}
				require.NoError(t, other.BeginTransaction())
				block()
				e.Write("payments", "paid", "250")
				block() // if this is aborted, the offsets at the end belong to no record that the merging loop gets
				<-time.After(payWithin + moment)
				e.requireResults(nil)
				require.NoError(t, other.EndTransaction(t.Context(), end))
				<-time.After(moment)
				want := results{"paid-orders": {"paid"}, "canceled-orders": {"unpaid"}}
				if end == kgo.TryCommit {
					want["bad-order-events"] = []string{"", "", "", ""}
				}
				e.requireResults(want)
			})
		})
	}
}

func TestReminderPassesAMergerThatIsAlwaysBehind(t *testing.T) {
	withEnv(t, func(_ *testing.T, e env) {
		e.Start(runWaiting)
		e.Start(func(ctx context.Context, nc *netclient.Client) error {
			lag := func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
				if wait := time.Until(r.Timestamp.Add(moment)); wait > 0 {
					return txnloop.Postpone(wait)
				}
				return nil
			}
			loop, err := txnloop.New(nc, txnloop.ConsumerGroup(mergeGroup, mergedTopics), txnloop.Each(lag))
			if err != nil {
				return err
			}
			return loop.Run(ctx)
		})
		e.Produce(&kgo.Record{Topic: "order-events", Key: []byte("unpaid"), Value: []byte(anOrder), Timestamp: time.Now().Add(moment - payWithin)})
		for range 20 {
			e.Write("payments", "other", "1")
			<-time.After(time.Second)
		}
		e.requireResults(results{"canceled-orders": {"unpaid"}})
	})
}

func TestReminderWaitsWhileTheOffsetsCannotBeListed(t *testing.T) {
	withEnv(t, func(t *testing.T, e env) {
		e.Start(RunMerged)
		e.Write("orders", "unpaid", `"tea"`)
		<-time.After(payWithin - moment)
		failing := e.Inject(txntest.Fault{Key: int16(kmsg.ListOffsets), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		<-time.After(time.Minute)
		e.requireResults(nil)
		failing.Remove()
		require.Positive(t, failing.Hits())
		<-time.After(2 * moment)
		e.requireResults(results{"canceled-orders": {"unpaid"}})
	})
}

// docs/recipes/timeout.md advises keeping ListEndOffsets.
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
