package txnloop_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// kgo serves one partition for a long time while the others wait, which is not a stuck fetch.
func TestSlowProgressOnABacklogIsHealthy(t *testing.T) {
	on(t, embeddedGroups, 4, func(k *kit) {
		k.produce(400)
		p := k.run(k.taking(time.Second), txnloop.MaxRecords(2))
		for p.Stats().Records < 400 {
			k.pass(time.Second)
			require.NoError(k, p.Status().Err)
		}
		require.NoError(k, p.stop())
		require.Empty(k, p.failures)
	})
}

func TestMissingIDACLEndsAnIdleLoop(t *testing.T) {
	on(t, []setup{cooperative, kip848}, 1, func(k *kit) {
		p := k.process()
		for _, key := range []kmsg.Key{kmsg.DescribeTransactions, kmsg.InitProducerID} {
			p.inject(key, faultnet.Answer, faultnet.Forever, kerr.TransactionalIDAuthorizationFailed.Code)
		}
		began := time.Now()
		err := p.run(k.source(), k.mirror).wait()
		require.Less(k, time.Since(began), reportLimit, "not only at the first commit")
		require.ErrorIs(k, err, kerr.TransactionalIDAuthorizationFailed)
		require.ErrorContains(k, err, "missing WRITE ACL")
	})
}

// The leader is still in the cluster, but this member cannot connect to it.
func TestStatusSaysThatALeaderRefusesConnections(t *testing.T) {
	two := cooperative
	two.cluster = []txntest.Opt{txntest.NumBrokers(2)}
	on(t, []setup{two}, 1, func(k *kit) {
		leader := 1 - k.admin.FindGroupCoordinators(k.Context(), k.group)[k.group].NodeID
		require.NoError(k, k.embedded.MoveLeader(k.in, 0, leader))
		p := k.run(k.mirror)
		p.awaitPartitions(1)
		p.net.Down(k.embedded.ListenAddrs()[leader])
		k.pass(reportLimit)
		require.ErrorIs(k, p.Status().Err, syscall.ECONNREFUSED)
		require.ErrorContains(k, p.Status().Err, `partition 0 of topic "in"`)
	})
}

// A resumed partition waits for the fetch in flight, which the broker holds for the idle partitions.
func TestPartitionThatWasJustResumedIsHealthy(t *testing.T) {
	on(t, []setup{cooperative}, 30, func(k *kit) {
		for i := range int32(120) {
			k.upload(i%3, 1, nil)
		}
		p := k.process()
		const cycle = 4100 * time.Millisecond // of a pause and a resume; it drifts past the health checks
		source := k.consumerGroup(kgo.FetchMaxWait(cycle/3), kgo.FetchMaxPartitionBytes(1))
		p.run(source, k.taking(cycle), txnloop.MaxRecords(1), txnloop.MaxBufferedBytes(8000))
		k.pass(4 * time.Minute)
		require.NoError(k, p.stop())
		require.Greater(k, p.Stats().Records, int64(50))
		require.Empty(k, p.failures)
	})
}

// docs/txnloop.md shows readiness.

func readiness(loop *txnloop.Loop) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if status := loop.Status(); !status.Ready {
			http.Error(w, fmt.Sprintf("%+v", status), http.StatusServiceUnavailable)
		}
	}
}

func TestReadinessFollowsTheLoop(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		var loop *txnloop.Loop
		probe := func() int {
			response := httptest.NewRecorder()
			readiness(loop)(response, nil)
			return response.Code
		}
		var whileRunning int
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("g", []string{"orders"}), func(context.Context, *txnloop.Tx, []*kgo.Record) error {
			whileRunning = probe()
			return nil
		})
		require.NoError(t, err)
		require.Equal(t, http.StatusServiceUnavailable, probe())
		e.Write("tea")
		require.NoError(t, loop.Run(e.Within(10*time.Second)))
		require.Equal(t, http.StatusOK, whileRunning)
	})
}
