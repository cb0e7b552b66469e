package state_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func loopService(newLoop func(*netclient.Client) (*txnloop.Loop, error)) bubble.Service {
	return func(ctx context.Context, nc *netclient.Client) error {
		loop, err := newLoop(nc)
		if err != nil {
			return err
		}
		return loop.Run(ctx)
	}
}

func TestBrokerOutageDuringACommitLeavesOneOutput(t *testing.T) {
	const value = `{"cents":100}`
	copier := func(nc *netclient.Client) (*txnloop.Loop, error) { return copyChangelog(nc, "orders", "bills") }
	topics := txntest.SeedTopics(1, "customers", "unique-payments", "bad-payments", "bad-orders-v2", "app-clicks", "clicks")
	for name, c := range map[string]struct {
		run                 bubble.Service
		input, output, want string
	}{
		"runTotals":        {runTotals, "orders", "order-totals", value},
		"rebuildTotals":    {rebuildTotals, "orders", "order-totals-v2", value},
		"dropDuplicates":   {dropDuplicates, "payments", "unique-payments", value},
		"runInvoices":      {runInvoices, "orders", "invoices", value + " for Ann"},
		"copyChangelog":    {loopService(copier), "orders", "bills", value},
		"forwardAppClicks": {loopService(forwardAppClicks), "app-clicks", "clicks", value},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.WriteKeyed("customers", `{"name":"Ann"}`, "7")
				e.WriteKeyed(c.input, value, "7")
				outage.Brokers(t, e.Cluster, kmsg.EndTxn, outage.PastTimeouts)
				require.NoError(t, c.run(e.Within(outage.PastTimeouts+time.Minute), e.Client))
				e.RequireCommitted(c.output, c.want)
			}, topics)
		})
	}
}
