package doctest_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

var errDown = errors.New("connection refused")

// service is a sample that runs until its context is done.
type service func(context.Context, *netclient.Client) error

func loopService(newLoop func(*netclient.Client) (*txnloop.Loop, error)) service {
	return func(ctx context.Context, nc *netclient.Client) error {
		loop, err := newLoop(nc)
		if err != nil {
			return err
		}
		return loop.Run(ctx)
	}
}

func billOrdersService(id string, bill func(context.Context, *shareconsumer.Record) (*kgo.Record, error)) service {
	return func(ctx context.Context, nc *netclient.Client) error {
		err := billOrders(ctx, nc, id, func(r *shareconsumer.Record) (*kgo.Record, error) { return bill(ctx, r) })
		if errors.Is(err, ctx.Err()) {
			return nil
		}
		return err
	}
}

func copyToBills(_ context.Context, r *shareconsumer.Record) (*kgo.Record, error) {
	return &kgo.Record{Topic: "bills", Value: r.Value}, nil
}

func TestPaymentOutageDeadLettersOnlyBadOrders(t *testing.T) {
	for name, run := range map[string]service{
		"runCharges":      runCharges,
		"runConcurrently": runConcurrently,
		"billOrders":      billOrdersService("biller-0", billOrDeadLetter),
		"billShared": func(ctx context.Context, nc *netclient.Client) error {
			return billShared(ctx, nc, txnloop.Each(charge))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write(`{"count": 2, "price": 3}`, "garbage", `{"price": -1}`, `{"count": 1, "price": 4}`)
				payments.isDown.Store(true)
				defer payments.isDown.Store(false)
				time.AfterFunc(outage.PastRetries, func() { payments.isDown.Store(false) })
				require.NoError(t, run(e.timeout(outage.PastRetries+20*time.Second), e.nc))
				e.requireCommitted("bills", "6", "4")
				e.requireCommitted("bad-orders", "garbage", `{"price": -1}`)
			})
		})
	}
}

func TestBillOrdersStopsDuringAnOutageAndLeavesItsOrders(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.write("tea", "cake")
		calls := 0
		err := billOrders(e.timeout(10*time.Second), e.nc, "biller-0", func(*shareconsumer.Record) (*kgo.Record, error) {
			calls++
			require.LessOrEqual(t, calls, 11, "one call a second, until the context is done")
			return nil, errDown
		})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Greater(t, calls, 1)
		successor := billOrdersService("biller-1", copyToBills)
		require.NoError(t, successor(e.timeout(10*time.Second), e.nc))
		e.requireCommitted("bills", "tea", "cake")
	})
}

// If the locks expired, five workers would exhaust the deliveries one after another.
func TestBillOrdersKeepsItsLocksWhileTheOutputHasNoLeader(t *testing.T) {
	for _, firstAffected := range []string{"tea", "cake"} { // for cake, the producer already knows a leader
		t.Run(firstAffected, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea")
				writeCake := sync.OnceFunc(func() { e.write("cake") })
				beginOutage := sync.OnceFunc(func() {
					restore, err := e.cluster.TakeOffline("bills", 0)
					require.NoError(t, err)
					time.AfterFunc(outage.PastRetries, restore)
				})
				run := billOrdersService("biller-0", func(ctx context.Context, r *shareconsumer.Record) (*kgo.Record, error) {
					assert.EqualValues(t, 1, r.DeliveryCount())
					writeCake()
					if string(r.Value) == firstAffected {
						beginOutage()
					}
					return copyToBills(ctx, r)
				})
				require.NoError(t, run(e.timeout(outage.PastRetries+30*time.Second), e.nc))
				e.requireCommitted("bills", "tea", "cake")
			})
		})
	}
}

func TestAtLeastOnceSamplesOutlastAnOutageOfTheirDestination(t *testing.T) {
	type uploader = func(context.Context, []string) error
	for name, run := range map[string]func(context.Context, *netclient.Client, uploader) error{
		"consumeShared": func(ctx context.Context, nc *netclient.Client, upload uploader) error {
			return consumeShared(ctx, nc, func(ctx context.Context, r *shareconsumer.Record) error {
				return upload(ctx, []string{string(r.Value)})
			})
		},
		"archive": func(ctx context.Context, nc *netclient.Client, upload uploader) error {
			newTask := func() sharesink.Task { return &archive{upload: upload} }
			worker, err := sharesink.New(nc, sharesink.Config{Group: "notifications", Topics: []string{"orders"}}, newTask)
			if err != nil {
				return err
			}
			return worker.Run(ctx)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.startAtEarliest("notifications")
				e.write("tea", "cake")
				backAt := time.Now().Add(outage.PastRetries)
				var uploaded []string
				upload := func(_ context.Context, lines []string) error {
					if time.Now().Before(backAt) {
						return errDown
					}
					uploaded = append(uploaded, lines...)
					return nil
				}
				require.NoError(t, run(e.timeout(outage.PastRetries+time.Minute), e.nc, upload))
				require.ElementsMatch(t, []string{"tea", "cake"}, uploaded)
			})
		})
	}
}

func TestBrokerOutageDuringACommitLeavesOneOutput(t *testing.T) {
	const value = `{"cents":100}`
	sink := func(ctx context.Context, nc *netclient.Client) error {
		if err := setUpGroup(ctx, nc, "invoices"); err != nil {
			return err
		}
		return runSink(ctx, nc)
	}
	copier := func(nc *netclient.Client) (*txnloop.Loop, error) { return copyChangelog(nc, "orders", "bills") }
	topics := txntest.SeedTopics(1, "customers", "unique-payments", "bad-payments", "bad-orders-v2", "app-clicks", "clicks")
	for name, c := range map[string]struct {
		run                 service
		input, output, want string
	}{
		"billOrders":       {billOrdersService("biller-0", copyToBills), "orders", "bills", value},
		"runSink":          {sink, "orders", "invoices", value},
		"runTotals":        {runTotals, "orders", "order-totals", value},
		"rebuildTotals":    {rebuildTotals, "orders", "order-totals-v2", value},
		"dropDuplicates":   {dropDuplicates, "payments", "unique-payments", value},
		"runInvoices":      {runInvoices, "orders", "invoices", value + " for Ann"},
		"copyChangelog":    {loopService(copier), "orders", "bills", value},
		"forwardAppClicks": {loopService(forwardAppClicks), "app-clicks", "clicks", value},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.writeKeyed("customers", `{"name":"Ann"}`, "7")
				e.writeKeyed(c.input, value, "7")
				outage.Brokers(t, e.cluster, kmsg.EndTxn, outage.PastTimeouts)
				require.NoError(t, c.run(e.timeout(outage.PastTimeouts+time.Minute), e.nc))
				e.requireCommitted(c.output, c.want)
			}, topics)
		})
	}
}

func TestPlaceOrderReportsWhatABrokerOutageDidToIt(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		ctx := e.timeout(2 * outage.PastTimeouts)
		pool, err := startPool(ctx, e.nc, "a")
		require.NoError(t, err)
		defer pool.Close(ctx)
		place := func() error {
			return placeOrder(ctx, pool, &kgo.Record{Topic: "orders", Value: []byte("tea")}, &kgo.Record{Topic: "payments", Value: []byte("250")})
		}
		outage.Brokers(t, e.cluster, kmsg.EndTxn, outage.PastTimeouts)
		err = place()
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)
		require.NoError(t, place())
		e.requireCommitted("orders", "tea")
		e.requireCommitted("payments", "250")
	})
}
