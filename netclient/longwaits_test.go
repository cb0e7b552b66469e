package netclient_test

import (
	"context"
	"crypto/rand"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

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

// runNewGroup runs a loop in a group without offsets.
func runNewGroup(ctx context.Context, nc *netclient.Client) error {
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup(rand.Text(), []string{"in"}), func(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil })
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func takeOver(ctx context.Context, nc *netclient.Client) error {
	s, err := txnsession.New(nc, rand.Text())
	if err != nil {
		return err
	}
	defer s.Close(ctx)
	return s.Initialize(ctx)
}

// These calls retry around the transport's own retries, which therefore never last long enough to be logged.
func TestRetriesOfWholeStepsAreLogged(t *testing.T) {
	for what, tt := range map[string]struct {
		call  func(context.Context, *netclient.Client) error
		fault txntest.Fault
	}{
		"a broker to respond":               {listLeftovers, txntest.Fault{Key: int16(kmsg.ListTransactions), Action: txntest.CutBefore}},
		"any broker to respond":             {queryEveryBroker, txntest.Fault{Key: int16(kmsg.DescribeConfigs), Action: txntest.CutBefore}},
		"the share group's settings":        {runShareLoop, txntest.Fault{Key: int16(kmsg.DescribeConfigs), Action: txntest.Answer, Code: kerr.RequestTimedOut.Code}},
		"the claim log to be created":       {runShareLoop, txntest.Fault{Key: int16(kmsg.Metadata), Action: txntest.Answer, Code: kerr.LeaderNotAvailable.Code}},
		"the start offsets to be committed": {runNewGroup, txntest.Fault{Key: int16(kmsg.OffsetCommit), Action: txntest.Answer, Code: kerr.CoordinatorNotAvailable.Code}},
		"the state of the transactional ID": {takeOver, txntest.Fault{Key: int16(kmsg.DescribeTransactions), Action: txntest.Answer, Code: kerr.CoordinatorLoadInProgress.Code}},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, log := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "in")), new(testkit.Log)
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
				require.Empty(t, log.Messages(), "the cluster is healthy")

				tt.fault.Node, tt.fault.Times = txntest.AnyNode, -1
				fault := cluster.Inject(tt.fault)
				_ = call()
				require.Positive(t, fault.Hits())
				require.Contains(t, log.Messages(), "still waiting for "+what)
			})
		})
	}
}

// Each check has a time limit that is shorter than the wait after which the transport logs a request.
func TestWaitForAMarkerCheckIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, log := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "in")), new(testkit.Log)
		nc, err := cluster.NewClient(kgo.WithLogger(log))
		require.NoError(t, err)
		defer nc.Close()
		s, err := txnsession.New(nc, "id")
		require.NoError(t, err)
		defer s.Close(t.Context())
		require.NoError(t, s.Initialize(t.Context()))
		sendOffsets := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			return s.SendOffsets(ctx, map[string]map[int32]kgo.EpochOffset{"in": {0: {Epoch: -1, Offset: 1}}}, txnsession.Unfenced("g"))
		}
		require.NoError(t, s.Begin(t.Context()))
		require.NoError(t, sendOffsets())
		require.NoError(t, s.Commit(t.Context()))
		require.NoError(t, s.Begin(t.Context()))

		fault := cluster.Inject(txntest.Fault{
			Key: int16(kmsg.DescribeTransactions), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.CoordinatorLoadInProgress.Code, Times: -1,
		})
		defer fault.Remove()
		door.Of(nc).NoteOutage()
		require.ErrorIs(t, sendOffsets(), context.DeadlineExceeded)
		require.Positive(t, fault.Hits())
		require.Contains(t, log.Messages(), "still waiting for the last transaction's marker")
	})
}
