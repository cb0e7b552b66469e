package publisher_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
)

// The pod is cut off during a commit, and its replacement has another prefix.
// docs/operations.md advises the short timeout.
func TestAShortTransactionTimeoutFreesTheConsumersOfACrashedPod(t *testing.T) {
	short := publisher.SessionOpts(txnsession.TransactionTimeout(10 * time.Second))
	for name, c := range map[string]struct {
		opts []publisher.Opt
		want []string
	}{
		"10 s":    {opts: []publisher.Opt{short}, want: []string{"later"}},
		"default": {},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, e.Cluster.Opts())))
				defer network.Close()
				nc, err := e.Cluster.NewClient(kgo.Dialer(network.Dial), kgo.WithLogger(new(testkit.Log)))
				require.NoError(t, err)
				defer nc.Close()
				crashed, err := publisher.New(nc, "pod-a", c.opts...)
				require.NoError(t, err)
				closing := e.Within(time.Second)
				defer func() { _ = crashed.Close(closing) }() // its network is down
				require.NoError(t, crashed.Initialize(t.Context()))

				commit := network.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutBefore, Times: faultnet.Forever})
				go func() {
					_ = crashed.Publish(e.Within(time.Second), &kgo.Record{Topic: "orders", Value: []byte("open")})
				}()
				require.NoError(t, commit.WaitHits(t.Context(), 1))
				network.DownAll()
				e.Write("later")
				bubble.Pass(21 * time.Second)

				consumer := e.Kgo(kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
				var got []string
				for r := range consumer.PollFetches(e.Within(time.Second)).RecordsAll() {
					got = append(got, string(r.Value))
				}
				require.Equal(t, c.want, got)
			})
		})
	}
}
