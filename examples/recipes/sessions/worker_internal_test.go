package sessions

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

func shareWorker(ctx context.Context, nc *netclient.Client) error {
	return runWorker(ctx, nc, "biller-0", billOrder)
}

func billOrdersService(id string, bill func(context.Context, *shareconsumer.Record) (*kgo.Record, error)) bubble.Service {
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

// billAfter returns a billFunc that fails for as long as call does.
func billAfter(call func() error) billFunc {
	return func(order *shareconsumer.Record) (*kgo.Record, error) {
		if err := call(); err != nil {
			return nil, err
		}
		return billOrder(order)
	}
}

func TestBillOrdersBillsEachCommittedOrderOnce(t *testing.T) {
	for name, c := range map[string]struct {
		first func(bill *kgo.Record) error // what happens to the first bill for cake
		calls int                          // for cake
	}{
		"no failure":       {func(*kgo.Record) error { return nil }, 1},
		"slow work":        {func(*kgo.Record) error { time.Sleep(3 * time.Minute); return nil }, 1}, // the bubble's clock
		"the work fails":   {func(*kgo.Record) error { return errors.New("no price") }, 2},
		"the commit fails": {func(b *kgo.Record) error { b.Value = make([]byte, 2<<20); return nil }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				till := e.Initialized("till")
				e.Begin(till, "aborted")
				require.NoError(t, till.Abort(t.Context()))
				e.Write("tea", "cake")
				log := new(testkit.Log)
				nc, err := e.Cluster.NewClient(kgo.WithLogger(log))
				require.NoError(t, err)
				defer nc.Close()
				calls := 0
				err = billOrders(e.Within(4*time.Minute), nc, "biller-0", func(order *shareconsumer.Record) (*kgo.Record, error) {
					b := &kgo.Record{Topic: "bills", Value: order.Value}
					if string(order.Value) != "cake" {
						return b, nil
					}
					if calls++; calls > 1 {
						return b, nil
					}
					return b, c.first(b)
				})
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.Equal(t, c.calls, calls)
				e.RequireCommitted("bills", "tea", "cake")
				require.Empty(t, log.Lines("group=shared-billing"))
			})
		})
	}
}

func TestShareWorkerSurvivesAKill(t *testing.T) {
	for name, c := range map[string]struct {
		action    txntest.Action
		committed []string // at the kill
		successor string
		written   []string // in the end, including the aborted bills
	}{
		"before the commit":             {txntest.CutBefore, nil, "biller-0", []string{"tea", "tea", "cake"}},
		"before the commit, another ID": {txntest.CutBefore, nil, "biller-1", []string{"tea", "tea", "cake"}},
		"after the commit":              {txntest.CutAfter, []string{"tea"}, "biller-0", []string{"tea", "cake"}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.Write("tea", "")
				e.KillAt(e.Cut(kmsg.EndTxn, c.action), shareWorker)
				e.RequireCommitted("bills", c.committed...)
				e.Write("cake")
				require.NoError(t, runWorker(e.Within(2*time.Minute), e.Client, c.successor, billOrder))
				e.RequireCommitted("bills", "tea", "cake")
				e.RequireCommitted("bad-orders", "")
				written, err := readback.All(t.Context(), e.Cluster.Opts(), "bills")
				require.NoError(t, err)
				require.ElementsMatch(t, c.written, testkit.Values(written), "what a consumer without read_committed sees")
			})
		})
	}
}

func TestShareWorkerCreatesOnlyMissingTopics(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		_, err := kadm.NewClient(e.Client.KgoClient()).DeleteTopic(t.Context(), "bills")
		require.NoError(t, err)
		require.NoError(t, createTopics(t.Context(), e.Client))
		e.Write("tea")
		require.NoError(t, shareWorker(e.Within(10*time.Second), e.Client))
		e.RequireCommitted("bills", "tea")
	})
}
