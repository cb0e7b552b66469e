package state_test

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txntest"
)

// The consumer's connection for fetches stays open, but each refresh of its metadata needs a new one. Client
// metrics would keep a second connection open.
func TestViewStaysCurrentWhileLoginsAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.Superuser("PLAIN", "user", "secret"))
		writer, err := kgo.NewClient(cluster.Opts()...)
		require.NoError(t, err)
		defer writer.Close()
		var log testkit.Log
		nc, err := cluster.NewClient(kgo.WithLogger(&log))
		require.NoError(t, err)
		defer nc.Close()
		v, err := state.NewView(nc, "t", state.Bytes(), kgo.MetadataMaxAge(2*time.Minute), kgo.DisableClientMetrics())
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		result := make(chan error, 1)
		go func() { result <- v.Run(ctx) }()
		require.NoError(t, v.Sync(ctx))

		keys := 0
		requireCurrent := func(d time.Duration) {
			for range d / time.Second {
				require.NoError(t, writer.ProduceSync(ctx, &kgo.Record{Topic: "t", Key: []byte(strconv.Itoa(keys)), Value: []byte("v")}).FirstErr())
				keys++
				bubble.Pass(time.Second)
				require.Equal(t, keys, v.Status().Keys)
			}
		}
		requireCurrent(10 * time.Second)
		rejected := cluster.Inject(txntest.Fault{
			Key: int16(kmsg.SASLAuthenticate), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: kerr.SaslAuthenticationFailed.Code,
		})
		requireCurrent(3 * time.Minute)
		require.Positive(t, rejected.Hits())
		require.Contains(t, warningsIn(&log), kerr.SaslAuthenticationFailed.Message)

		rejected.Remove()
		requireCurrent(10 * time.Second)
		cancel()
		require.NoError(t, <-result)
	})
}
