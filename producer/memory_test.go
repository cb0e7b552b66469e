package producer_test

import (
	"context"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txntest"
)

// The cluster shares the heap with the sessions, so the test counts what is freed without them. It needs a process of its own,
// or that count would include whatever an earlier test's timer releases meanwhile.
func TestIdleSessionWithItsProducerIsSmall(t *testing.T) {
	if alone := "-test.run=^" + t.Name() + "$"; !slices.Contains(os.Args, alone) {
		output, err := exec.CommandContext(t.Context(), os.Args[0], alone, "-test.v").CombinedOutput()
		require.NoError(t, err, "%s", output)
		require.Contains(t, string(output), "--- PASS: "+t.Name())
		return
	}
	for _, version := range []int16{2, 0} {
		synctest.Test(t, func(t *testing.T) {
			cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(6, "t"), txntest.TransactionVersion(version))
			nc, err := cluster.NewClient()
			require.NoError(t, err)
			defer nc.Close()
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			idle := make([]*producer.Producer, 500)
			for i := range idle {
				p, err := producer.NewTransactional(nc, strconv.Itoa(i))
				require.NoError(t, err)
				require.NoError(t, p.Initialize(ctx))
				require.NoError(t, p.Begin(ctx))
				p.Produce(ctx, &kgo.Record{Topic: "t", Value: make([]byte, 100)}, nil)
				require.NoError(t, p.Commit(ctx))
				idle[i] = p
			}
			time.Sleep(time.Second) // the bubble's clock: the writers' timers run out
			with := liveBytes()
			runtime.KeepAlive(idle)
			each := (with - liveBytes()) / 500
			t.Logf("transaction.version %d: %.0f bytes", version, each)
			require.Greater(t, each, 1000.0, "something keeps the sessions, so the test measures nothing")
			require.Less(t, each, 4000.0)
		})
	}
}
