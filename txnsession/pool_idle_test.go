package txnsession_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// expiring runs a test in bubbles, on TV2 and TV0 clusters that forget IDs after expiration.
func expiring(t *testing.T, expiration time.Duration, test func(*testing.T, *kit)) {
	t.Helper()
	configs := map[string]string{"transactional.id.expiration.ms": fmt.Sprint(expiration.Milliseconds())}
	for _, version := range []int16{2, 0} {
		t.Run(fmt.Sprint("TV", version), func(t *testing.T) {
			withHeartbeats(t, test, txntest.TransactionVersion(version), txntest.KfakeOpts(kfake.BrokerConfigs(configs)))
		})
	}
}

func idleFor(d time.Duration) {
	time.Sleep(d) // the bubble's clock
}

func (k *kit) requireExpired(id string) {
	k.Helper()
	require.Equal(k, kerr.TransactionalIDNotFound.Code, k.describe(id).ErrorCode)
}

func TestPoolRenewsExpiredIDs(t *testing.T) {
	t.Parallel()
	expiring(t, 30*time.Second, func(t *testing.T, k *kit) {
		p := k.pool(3)
		var want []string
		for range 3 {
			idleFor(45 * time.Second)
			k.requireExpired("p-2")
			for range 4 {
				want = append(want, fmt.Sprint(len(want)))
				require.NoError(t, p.Do(k.Ctx(), k.producing(want[len(want)-1])))
			}
		}
		require.Equal(t, want, k.committed(0))
	})
}

func TestExpiredIDIsInitializedAgainOnThreeBrokers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(3),
			txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "30000"})))
		nc, err := cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		producerIDs := make(map[int64]bool)
		for range 2 {
			s, err := txnsession.New(nc, "id")
			require.NoError(t, err)
			require.NoError(t, s.Initialize(ctx))
			producerIDs[s.ProducerID()] = true
			require.NoError(t, s.Close(ctx))
			idleFor(time.Minute)
		}
		require.Len(t, producerIDs, 2)
	})
}

func TestAcquireDoesNotBlameTheCallerForASlowRenewal(t *testing.T) {
	expiring(t, 30*time.Second, func(t *testing.T, k *kit) {
		p := k.pool(1)
		idleFor(45 * time.Second)
		unavailable := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.InitProducerID), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: kerr.CoordinatorNotAvailable.Code,
		})
		defer unavailable.Remove()
		ctx, cancel := context.WithTimeout(k.Ctx(), 3*time.Second)
		defer cancel()
		_, err := p.Acquire(ctx)
		require.ErrorContains(t, err, "0 of 1 sessions are acquired and not released; p-0 is initializing and waits for its coordinator")
		require.Positive(t, unavailable.Hits())
	})
}

func TestPoolKeepsIDsThatOnlyHaveEmptyTransactions(t *testing.T) {
	t.Parallel()
	expiring(t, 30*time.Second, func(t *testing.T, k *kit) {
		p := k.pool(1)
		for range 600 {
			require.NoError(t, p.Do(k.Ctx(), func(context.Context, *txnsession.Session) error { return nil }))
			idleFor(100 * time.Millisecond)
		}
		require.Less(t, k.Requests(kmsg.DescribeTransactions), 30)
		require.NoError(t, p.Do(k.Ctx(), k.producing("a")))
	})
}

func TestPoolRenewsAnIDThatIsAboutToExpire(t *testing.T) {
	t.Parallel()
	expiring(t, 15*time.Minute, func(t *testing.T, k *kit) {
		p := k.pool(1)
		idleFor(15*time.Minute - time.Second)
		require.NoError(t, p.Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			idleFor(5 * time.Second)
			return k.producing("a")(ctx, s)
		}))
	})
}

func TestPoolChecksOnlyUnusedIDs(t *testing.T) {
	t.Parallel()
	expiring(t, time.Hour, func(t *testing.T, k *kit) {
		p := k.pool(4)
		const transactions = 40
		for range transactions {
			require.NoError(t, p.Do(k.Ctx(), k.producing("a")))
			idleFor(time.Second)
		}
		require.LessOrEqual(t, k.Requests(kmsg.DescribeTransactions), transactions/3, "only the polls for markers")
		idleFor(time.Minute)
		require.NoError(t, p.Do(k.Ctx(), k.producing("a")))
		require.Equal(t, 4, k.Requests(kmsg.InitProducerID), "the ID has not expired")
	})
}

func TestPoolLeavesAnExpiredIDToItsSuccessor(t *testing.T) {
	expiring(t, 30*time.Second, func(t *testing.T, k *kit) {
		p := k.pool(1)
		idleFor(45 * time.Second)
		k.requireExpired("p-0")
		next := k.takeOver("p-0")
		require.NoError(t, next.Begin(k.Ctx()))
		require.NoError(t, k.writer(next).write(0, "successor's"))
		_, err := p.Acquire(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		require.NoError(t, next.Commit(k.Ctx()))
	})
}

// reportEpochMinusOne makes the coordinator describe an ID once as Kafka does until its first InitProducerId is stored.
func (k *kit) reportEpochMinusOne() *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{
		Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: 1, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, r kmsg.Response) {
			st := &r.(*kmsg.DescribeTransactionsResponse).TransactionStates[0]
			st.ErrorCode = 0
			st.State = "Empty"
			st.ProducerID = 1004
			st.ProducerEpoch = -1
		},
	})
}

func TestIDAtEpochMinusOneHasNoOwner(t *testing.T) {
	for name, hasSuccessor := range map[string]bool{"the request has failed": false, "a successor's request then succeeds": true} {
		t.Run(name, func(t *testing.T) {
			expiring(t, 30*time.Second, func(t *testing.T, k *kit) {
				s := k.begun("id")
				require.NoError(t, s.Abort(k.Ctx()))
				idleFor(45 * time.Second)
				k.requireExpired("id")
				owner := s
				if hasSuccessor {
					owner = k.takeOver("id")
				}
				fault := k.reportEpochMinusOne()
				err := s.Initialize(k.Ctx())
				require.Equal(t, 1, fault.Hits())
				require.Equal(t, hasSuccessor, txnsession.IsFenced(err), "%v", err)
				require.NoError(t, owner.Begin(k.Ctx()))
				require.NoError(t, k.writer(owner).write(0, "a"))
				require.NoError(t, owner.Commit(k.Ctx()))
			})
		})
	}
}

func TestIdlePoolStaysFencedAfterItsSuccessorsIDsExpire(t *testing.T) {
	expiring(t, 30*time.Second, func(t *testing.T, k *kit) {
		old := k.pool(2)
		next := k.pool(2)
		idleFor(45 * time.Second)
		k.requireExpired("p-0")
		err := old.Do(k.Ctx(), k.producing("zombie's"))
		require.True(t, txnsession.IsFenced(err), "%v", err)
		require.NoError(t, next.Do(k.Ctx(), k.producing("successor's")))
		require.Equal(t, []string{"successor's"}, k.committed())
	})
}

func TestCanceledAcquireDoesNotInterruptARenewal(t *testing.T) {
	expiring(t, 30*time.Second, func(t *testing.T, k *kit) {
		p := k.pool(1)
		idleFor(45 * time.Second)
		slow := k.delayResponse(kmsg.InitProducerID, 2*time.Second)
		_, err := p.Acquire(k.Within(time.Second))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, 1, slow.Hits())
		require.NoError(t, p.Do(k.Ctx(), k.producing("a")))
		require.Equal(t, 2, k.Requests(kmsg.InitProducerID), "the renewal is not repeated")
	})
}

func TestPoolDoesNotRenewAnIDThatItCannotDescribe(t *testing.T) {
	expiring(t, time.Hour, func(t *testing.T, k *kit) {
		p := k.pool(1)
		idleFor(11*time.Minute + time.Second)
		denied := k.inject(kmsg.DescribeTransactions, faultnet.Answer, 1, kerr.TransactionalIDAuthorizationFailed.Code)
		k.acquire(p)
		require.Equal(t, 1, denied.Hits())
		require.Equal(t, 1, k.Requests(kmsg.InitProducerID))
	})
}

// docs/transactions.md advises a pool for a service that runs for weeks.
func TestOnlyAPoolOutlivesTheExpiryOfItsIDs(t *testing.T) {
	expiry := txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "30000"}))
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session, orders, err := setUp(t.Context(), e.Client)
		require.NoError(t, err)
		defer session.Close(t.Context())
		defer orders.Close(t.Context())
		pool, err := txnsession.NewPool(e.Client, "shop", 1)
		require.NoError(t, err)
		defer pool.Close(t.Context())
		require.NoError(t, pool.Initialize(t.Context()))

		time.Sleep(45 * time.Second) // the bubble's clock
		err = writeAll(t.Context(), session, orders, []*kgo.Record{kgo.StringRecord("plain")})
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)
		err = session.Abort(t.Context()) // on real Kafka, the write's error is already fatal
		require.True(t, txnsession.IsFatal(err), "%v", err)
		require.NoError(t, placeOrder(t.Context(), pool, bubble.Order("pooled"), &kgo.Record{Topic: "payments"}))
		e.RequireOrders("pooled")
	}, expiry)
}
