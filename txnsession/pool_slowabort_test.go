package txnsession_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Before TV2, a coordinator bumps the epoch for a timeout, and reports Ongoing until its replicas have the abort.
func TestPoolOutlivesASlowAbortOfItsPreparedTransaction(t *testing.T) {
	for _, slow := range []time.Duration{0, time.Second, 5 * time.Second} {
		t.Run(slow.String(), func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, e.Cluster.Opts())), faultnet.WithoutLog())
				defer network.Close()
				nc, err := e.Cluster.NewClient(kgo.Dialer(network.Dial))
				require.NoError(t, err)
				defer nc.Close()
				pool, err := txnsession.NewPool(nc, "a", 1, txnsession.TransactionTimeout(5*time.Second))
				require.NoError(t, err)
				defer pool.Close(t.Context())
				require.NoError(t, pool.Initialize(t.Context()))
				_, err = prepareBatch(t.Context(), pool, []*kgo.Record{bubble.Order("tea")})
				require.NoError(t, err)

				var since atomic.Int64
				network.Inject(faultnet.Fault{
					Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
					Edit: func(_ kmsg.Request, resp kmsg.Response) {
						st := &resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0]
						if st.State == "CompleteAbort" || st.State == "PrepareAbort" {
							since.CompareAndSwap(0, time.Now().UnixNano())
							if time.Since(time.Unix(0, since.Load())) < slow {
								st.State = "Ongoing"
							}
						}
					},
				})
				bubble.Pass(time.Minute)
				require.NotZero(t, since.Load())
				require.NoError(t, pool.Err())
				_, err = prepareBatch(e.Within(time.Minute), pool, []*kgo.Record{bubble.Order("cake")})
				require.NoError(t, err)
			}, txntest.TransactionVersion(0))
		})
	}
}
