package timeout

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

const (
	anOrder  = `{"order":"tea"}`
	aPayment = `{"payment":250}`
	moment   = 5 * time.Second // enough for a record to pass through all loops
)

type env struct {
	*recipetest.Env
	t *testing.T
}

func withEnv(t *testing.T, test func(*testing.T, env)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, env{recipetest.New(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(3, "order-events"), txntest.SeedTopics(2, "payments"),
			txntest.SeedTopics(1, "orders", "order-reminders", "paid-orders", "canceled-orders", "refunds", "bad-order-events")), t})
	})
}

// results has the keys of each output topic.
type results map[string][]string

func (e env) requireResults(want results) {
	e.t.Helper()
	for _, topic := range []string{"paid-orders", "canceled-orders", "refunds", "bad-order-events"} {
		var keys []string
		for _, r := range e.Records(topic) {
			keys = append(keys, string(r.Key))
		}
		require.ElementsMatch(e.t, want[topic], keys, topic)
	}
}

func (e env) configure(topic, name, value string) {
	altered, err := kadm.NewClient(e.Client()).AlterTopicConfigs(e.t.Context(), []kadm.AlterConfig{{Name: name, Value: &value}}, topic)
	require.NoError(e.t, err)
	require.NoError(e.t, altered[0].Err)
}

func TestOrderIsPaidOrCanceledAndALatePaymentIsRefunded(t *testing.T) {
	withEnv(t, func(t *testing.T, e env) {
		e.Start(Run)
		for _, key := range []string{"in time", "never", "late"} {
			e.Write("order-events", key, anOrder)
		}
		e.Write("order-events", "early", aPayment, anOrder)
		<-time.After(payWithin - time.Second)
		e.requireResults(results{"paid-orders": {"early"}})
		e.Write("order-events", "in time", aPayment)
		<-time.After(2 * time.Second)
		e.requireResults(results{"paid-orders": {"early", "in time"}, "canceled-orders": {"never", "late"}})
		e.Write("order-events", "late", aPayment)
		<-time.After(payWithin + moment)
		e.requireResults(results{"paid-orders": {"early", "in time"}, "canceled-orders": {"never", "late"}, "refunds": {"late"}})
		require.JSONEq(t, `{"order":"tea","payment":250}`, e.Values("paid-orders")[0])

		last := make(map[string][]byte)
		for _, r := range e.Records("orders-unsettled") {
			last[string(r.Key)] = r.Value
		}
		require.Equal(t, map[string][]byte{"in time": nil, "never": nil, "late": nil, "early": nil}, last, "the table is empty")
	})
}

func TestReminderFindsItsOrderUnderAnyPartitioner(t *testing.T) {
	withEnv(t, func(t *testing.T, e env) {
		manual := e.Client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
		for partition := range int32(3) { // no hash puts one key into all three
			r := &kgo.Record{Topic: "order-events", Partition: partition, Key: []byte("1"), Value: []byte(anOrder), Timestamp: time.Now().Add(-payWithin)}
			require.NoError(t, manual.ProduceSync(t.Context(), r).FirstErr())
		}
		e.Start(Run)
		<-time.After(moment)
		e.requireResults(results{"canceled-orders": {"1", "1", "1"}})
	})
}

func TestResultsAreExactThroughKillsAndAnOutageBeyondTheDeadline(t *testing.T) {
	for name, c := range map[string]struct {
		run        func(context.Context, *netclient.Client) error
		order, pay func(e env, key string)
	}{
		"Run": {
			Run, func(e env, key string) { e.Write("order-events", key, anOrder) }, func(e env, key string) { e.Write("order-events", key, aPayment) },
		},
		"RunMerged": {
			RunMerged, func(e env, key string) { e.Write("orders", key, `"tea"`) }, func(e env, key string) { e.Write("payments", key, "250") },
		},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, func(t *testing.T, e env) {
				want := results{}
				order := func(key string) {
					c.order(e, key+" paid")
					c.order(e, key+" unpaid")
					want["paid-orders"] = append(want["paid-orders"], key+" paid")
					want["canceled-orders"] = append(want["canceled-orders"], key+" unpaid")
				}
				// Each process is killed in a commit, which the broker has or has not received.
				// All loops are then down until the deadlines have passed.
				for i, action := range []txntest.Action{txntest.CutBefore, txntest.CutAfter, txntest.CutBefore} {
					key := strconv.Itoa(i)
					order(key + "a")
					cut := e.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: action, Skip: 2, Times: -1})
					kill := e.StartKillable(c.run)
					<-time.After(moment)
					order(key + "b")
					<-time.After(moment)
					order(key + "c")
					<-time.After(moment)
					kill()
					cut.Remove()
					require.Positive(t, cut.Hits())
					<-time.After(time.Minute)
					for _, suffix := range []string{"a", "b", "c"} {
						c.pay(e, key+suffix+" paid") // in time, while no loop runs
					}
					<-time.After(payWithin)
				}
				e.Start(c.run)
				<-time.After(payWithin + moment)
				e.requireResults(want)
			})
		})
	}
}

// startSettler runs the table's loop with another handler.
func (e env) startSettler(handle func(context.Context, *txnloop.Tx, *kgo.Record) error) {
	e.Start(func(ctx context.Context, nc *netclient.Client) error {
		if err := unsettled.CreateChangelog(ctx, nc, "order-events"); err != nil {
			return err
		}
		loop, err := txnloop.New(nc, txnloop.ConsumerGroup("settle-orders", []string{"order-events"}),
			txnloop.Each(handle), unsettled.Opt(), txnloop.DeadLetters("bad-order-events"))
		if err != nil {
			return err
		}
		return loop.Run(ctx)
	})
}

func (e env) startTimer() {
	always := inputCheck(func(context.Context, time.Time) error { return nil })
	e.Start(func(ctx context.Context, nc *netclient.Client) error {
		loop, err := txnloop.New(nc, txnloop.ConsumerGroup("remind-orders", []string{"order-reminders"}),
			txnloop.Each(always.remind), txnloop.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner())))
		if err != nil {
			return err
		}
		return loop.Run(ctx)
	})
}

func TestPaymentInABacklogAtItsDeadlineCounts(t *testing.T) {
	withEnv(t, func(t *testing.T, e env) {
		e.startTimer()
		e.startSettler(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if wait := time.Until(r.Timestamp.Add(payWithin + 2*moment)); string(r.Value) == "{}" && wait > 0 {
				return txnloop.Postpone(wait) // the backlog
			}
			return settle(ctx, tx, r)
		})
		e.Write("order-events", "1", anOrder, "{}", aPayment)
		<-time.After(payWithin + moment)
		require.Len(t, e.Records("order-events"), 4, "the reminder has arrived")
		e.requireResults(nil)
		<-time.After(2 * moment)
		e.requireResults(results{"paid-orders": {"1"}})
	})
}

func TestLatePaymentCountsIfItPrecedesTheReminder(t *testing.T) {
	withEnv(t, func(_ *testing.T, e env) {
		e.Write("order-events", "1", anOrder)
		<-time.After(2 * payWithin)
		e.Write("order-events", "1", aPayment)
		e.Start(Run)
		<-time.After(moment)
		e.requireResults(results{"paid-orders": {"1"}})
	})
}

func TestPlainErrorInAnOutageCancelsAPaidOrder(t *testing.T) {
	errDown := errors.New("connection refused")
	for name, c := range map[string]struct {
		err  error
		want results
	}{
		"plain":     {errDown, results{"bad-order-events": {"1"}, "canceled-orders": {"1"}}},
		"Retriable": {txnloop.Retriable(errDown), results{"paid-orders": {"1"}}},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, func(_ *testing.T, e env) {
				backAt := time.Now().Add(payWithin)
				e.startTimer()
				e.startSettler(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
					if string(r.Value) == aPayment && time.Now().Before(backAt) {
						return c.err
					}
					return settle(ctx, tx, r)
				})
				e.Write("order-events", "1", anOrder, aPayment)
				for i := 0; time.Now().Before(backAt); i++ { // the reminders of orders that were paid before the outage
					e.Write("order-events", fmt.Sprint("paid ", i), `{"deadline":"2000-01-01T00:00:00Z"}`)
					<-time.After(moment)
				}
				<-time.After(moment)
				e.requireResults(c.want)
			})
		})
	}
}

func TestTopicSettingsThatLoseRecordsInAnOutage(t *testing.T) {
	const outage = 3 * time.Hour // txntest cleans its logs once an hour
	millis := func(d time.Duration) string { return fmt.Sprint(d.Milliseconds()) }
	right := results{"paid-orders": {"paid"}, "canceled-orders": {"unpaid"}}
	for name, c := range map[string]struct {
		topic, config, value string
		want                 results
	}{
		"retention covers the outage":     {"order-reminders", "retention.ms", millis(payWithin + outage), right},
		"retention covers only the delay": {"order-reminders", "retention.ms", millis(2 * payWithin), results{"paid-orders": {"paid"}}},
		"compacted input":                 {"order-events", "cleanup.policy", "compact", results{"refunds": {"paid"}, "canceled-orders": {"unpaid"}}},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, func(_ *testing.T, e env) {
				e.configure(c.topic, c.config, c.value)
				e.Write("order-events", "unpaid", anOrder)
				stop := e.Start(Run)
				e.Await("order-reminders", 1)
				stop()
				e.Write("order-events", "paid", anOrder, aPayment, "{}") // the last batch stands for the active segment
				<-time.After(outage)
				e.Start(Run)
				<-time.After(moment)
				e.requireResults(c.want)
			})
		})
	}
}

func TestOldReminderAndBadRecordsSettleNothing(t *testing.T) {
	values, placed := txnlooptest.NewTable(state.JSON[event]()), time.Now()
	call := func(key []byte, value string) txnlooptest.Result {
		result, err := values.Replay(t.Context(), txnloop.Each(settle), &kgo.Record{Key: key, Value: []byte(value), Timestamp: placed})
		require.NoError(t, err)
		return result
	}
	key := []byte("1")
	require.Len(t, call(key, anOrder).Output, 1)
	require.Empty(t, call(key, `{"deadline":"2000-01-01T00:00:00Z"}`).Output)
	require.Len(t, call(key, anOrder).Rejected, 1)
	require.Len(t, call(key, "garbage").Rejected, 1)
	require.Len(t, call(nil, anOrder).Rejected, 1)
	require.Equal(t, "paid-orders", call(key, aPayment).Output[0].Topic)
}

// docs/recipes/timeout.md advises writing an order and its payment to the same partition.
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
