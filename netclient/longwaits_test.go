package netclient_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// warningLog is a logger that keeps the messages of its warnings.
type warningLog struct {
	mu       sync.Mutex
	messages []string
}

func (*warningLog) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (l *warningLog) Log(_ kgo.LogLevel, msg string, _ ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.messages = append(l.messages, msg)
}

func (l *warningLog) all() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.messages
}

func listLeftovers(ctx context.Context, nc *netclient.Client) error {
	c, err := txnsession.NewCommitter(nc)
	if err == nil {
		_, err = c.Leftovers(ctx, "")
	}
	return err
}

func queryEveryBroker(ctx context.Context, nc *netclient.Client) error {
	_, err := door.Of(nc).EveryBroker(ctx, query.DescribeConfigsCall(kmsg.ConfigResourceTypeTopic, "in"))
	return err
}

func runShareLoop(ctx context.Context, nc *netclient.Client) error {
	loop, err := txnloop.New(nc, txnloop.ShareGroup("g", []string{"in"}), func(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil })
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

// These calls retry around the transport's own retries, which therefore never last long enough to be logged.
func TestRetriesOfWholeStepsAreLogged(t *testing.T) {
	for what, tt := range map[string]struct {
		call  func(context.Context, *netclient.Client) error
		fault txntest.Fault
	}{
		"a broker to respond":         {listLeftovers, txntest.Fault{Key: int16(kmsg.ListTransactions), Action: txntest.CutBefore}},
		"any broker to respond":       {queryEveryBroker, txntest.Fault{Key: int16(kmsg.DescribeConfigs), Action: txntest.CutBefore}},
		"the share group's settings":  {runShareLoop, txntest.Fault{Key: int16(kmsg.DescribeConfigs), Action: txntest.Answer, Code: kerr.RequestTimedOut.Code}},
		"the claim log to be created": {runShareLoop, txntest.Fault{Key: int16(kmsg.Metadata), Action: txntest.Answer, Code: kerr.LeaderNotAvailable.Code}},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, log := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "in")), new(warningLog)
				nc, err := cluster.NewClient(kgo.WithLogger(log))
				require.NoError(t, err)
				defer nc.Close()
				require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), nc, "ktxn-claims", nil))
				require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), nc, "g", map[string]string{
					"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
				}))
				call := func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
					defer cancel()
					return tt.call(ctx, nc)
				}
				require.NoError(t, call())
				require.Empty(t, log.all(), "the cluster is healthy")

				tt.fault.Node, tt.fault.Times = txntest.AnyNode, -1
				fault := cluster.Inject(tt.fault)
				_ = call()
				require.Positive(t, fault.Hits())
				require.Contains(t, log.all(), "still waiting for "+what)
			})
		})
	}
}
