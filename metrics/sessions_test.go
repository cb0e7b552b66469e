package metrics_test

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/metrics"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestCountersStartAtZero(t *testing.T) {
	inBubble(t, func(k *kit) {
		require.Equal(k, values{
			"build.info (devel)":     1,
			"transactions committed": 0, "transactions aborted": 0, "transactions empty": 0, "transactions unknown": 0,
			"open_transactions": 0, "oldest_transaction.age": 0, "fences": 0, "repaired_markers": 0, "lost_locks": 0,
			"dropped_records no_transaction": 0, "dropped_records transaction_ending": 0, "dropped_records session_ended": 0,
			"dropped_records producer_closed": 0, "dropped_records request_ended": 0, "dropped_records buffer_full": 0,
			"request.retries InitProducerID": 0, "request.retries Produce": 0, "request.retries TxnOffsetCommit": 0, "request.retries EndTxn": 0,
		}, k.gather())
	})
}

func TestEachUnreportedDropIsCounted(t *testing.T) {
	inBubble(t, func(k *kit) {
		s := k.session(k.nc, "a")
		p, err := producer.New(s, kgo.DefaultProduceTopic("out"))
		require.NoError(k, err)
		for range 3 {
			p.Produce(k.Context(), new(kgo.Record), nil)
			require.Error(k, p.ProduceSync(k.Context(), new(kgo.Record)).FirstErr())
		}
		require.ErrorIs(k, s.Close(k.Context()), txnsession.ErrState)
		p.Produce(k.Context(), new(kgo.Record), nil)
		require.NoError(k, p.Close(k.Context()))
		k.requireValues(values{"dropped_records no_transaction": 3, "dropped_records session_ended": 1})
	})
}

// A request's Commit reports its own records, but not those of an earlier request.
func TestDropBesideAFailedTransactionIsCountedOnlyIfItIsLate(t *testing.T) {
	inBubble(t, func(k *kit) {
		pool := k.pool(k.nc, 1)
		var tryEarlier func()
		for range 2 {
			err := pool.Do(k.Context(), func(ctx context.Context, s *txnsession.Session) error {
				p, err := producer.For(s)
				require.NoError(k, err)
				require.Error(k, p.ProduceSync(ctx, new(kgo.Record)).FirstErr(), "a record without a topic fails the transaction")
				require.NoError(k, p.Close(ctx))
				try := func() { p.TryProduce(ctx, &kgo.Record{Topic: "out"}, nil) }
				try()
				k.requireValues(values{"dropped_records producer_closed": 0})
				if tryEarlier != nil {
					tryEarlier()
				}
				tryEarlier = try
				return nil
			})
			require.True(k, txnsession.IsNotCommitted(err))
		}
		k.requireValues(values{"dropped_records producer_closed": 1})
	})
}

func TestTransactionsAreCountedByOutcome(t *testing.T) {
	inBubble(t, func(k *kit) {
		s := k.session(k.nc, "a")
		for range 4 {
			k.write(s)
			require.NoError(k, s.Commit(k.Context()))
		}
		for range 3 {
			k.write(s)
			require.NoError(k, s.Abort(k.Context()))
		}
		for range 2 {
			require.NoError(k, s.Begin(k.Context()))
			require.NoError(k, s.Commit(k.Context()))
		}
		k.write(s)
		k.inject(kmsg.EndTxn, txntest.CutAfter, -1, 0)
		ctx, cancel := context.WithTimeout(k.Context(), 5*time.Second)
		defer cancel()
		require.True(k, txnsession.IsOutcomeUnknown(s.Commit(ctx)))
		k.requireValues(values{"transactions unknown": 0, "open_transactions": 1})
		require.NoError(k, s.Close(k.Context()))
		k.requireValues(values{"transactions committed": 4, "transactions aborted": 3, "transactions empty": 2, "transactions unknown": 1, "open_transactions": 0})
	})
}

func TestSuccessfulCommitsAreTimed(t *testing.T) {
	inBubble(t, func(k *kit) {
		s := k.session(k.nc, "a")
		require.Error(k, s.Commit(k.Context()))
		k.write(s)
		bubble.Pass(time.Minute)
		k.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay, Delay: 2 * time.Second})
		require.NoError(k, s.Commit(k.Context()))
		require.Len(k, k.observed, 1)
		require.Equal(k, "ktxn.commit.duration", k.observed[0].Name)
		require.InDelta(k, 2, k.observed[0].Value, 0.5)
	})
}

func TestCollectorNeedsNoObserver(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.collector = metrics.New(nil)
		s := k.session(k.client(netclient.WithHooks(k.collector)), "a")
		k.write(s)
		require.NoError(k, s.Commit(k.Context()))
		k.requireValues(values{"transactions committed": 1})
	})
}

func TestAgeIsThatOfTheOldestTransactionWithWork(t *testing.T) {
	inBubble(t, func(k *kit) {
		requireOpen := func(n, age float64) {
			k.Helper()
			k.requireValues(values{"open_transactions": n})
			require.InDelta(k, age, k.gather()["oldest_transaction.age"], 1)
		}
		idle, older, newer := k.session(k.nc, "idle"), k.session(k.nc, "older"), k.session(k.nc, "newer")
		require.NoError(k, idle.Begin(k.Context()))
		bubble.Pass(100 * time.Second)
		requireOpen(0, 0)
		k.write(older)
		bubble.Pass(20 * time.Second)
		k.write(newer)
		_, err := newer.Prepare(k.Context())
		require.NoError(k, err)
		bubble.Pass(10 * time.Second)
		requireOpen(2, 30)
		require.NoError(k, older.Commit(k.Context()))
		requireOpen(1, 10)
		require.NoError(k, newer.Close(k.Context()))
		requireOpen(0, 0)
	})
}

func TestFencedSessionDoesNotHideItsSuccessor(t *testing.T) {
	inBubble(t, func(k *kit) {
		zombie := k.session(k.nc, "a")
		k.write(zombie)
		k.write(k.session(k.nc, "a"))
		k.requireValues(values{"fences": 0, "open_transactions": 2})
		for range 2 {
			require.True(k, txnsession.IsFenced(zombie.Commit(k.Context())))
		}
		require.Zero(k, zombie.OpenSince())
		k.requireValues(values{"fences": 1, "open_transactions": 1})
	})
}

// After the bubble, the netclient is gone, so only the collector could keep the session.
func TestCollectorKeepsNoClosedSession(t *testing.T) {
	collector := metrics.New(nil)
	var session weak.Pointer[txnsession.Session]
	inBubble(t, func(k *kit) {
		s := k.session(k.client(netclient.WithHooks(collector)), "a")
		k.write(s)
		session = weak.Make(s)
	})
	require.Eventually(t, func() bool {
		runtime.GC()
		return session.Value() == nil
	}, time.Minute, 10*time.Millisecond)
	runtime.KeepAlive(collector)
}

func TestRetriesAreCountedByRequest(t *testing.T) {
	inBubble(t, func(k *kit) {
		s := k.session(k.nc, "a")
		k.inject(kmsg.Produce, txntest.Answer, 2, kerr.NotEnoughReplicas.Code)
		k.inject(kmsg.EndTxn, txntest.Answer, 3, kerr.ConcurrentTransactions.Code)
		k.write(s)
		require.NoError(k, s.Commit(k.Context()))
		k.requireValues(values{"request.retries Produce": 2, "request.retries EndTxn": 3, "repaired_markers": 0})
	})
}

func TestRepairedMarkerIsCounted(t *testing.T) {
	inBubble(t, func(k *kit) {
		s := k.session(k.nc, "a")
		k.write(s)
		restore, err := k.cluster.TakeOffline("out", 0)
		require.NoError(k, err)
		require.NoError(k, s.Commit(k.Context()))
		bubble.Pass(time.Second)
		restore()
		require.NoError(k, k.cluster.RestartNode(0)) // as in a real outage, the connections break
		k.write(s)
		require.NoError(k, s.Abort(k.Context()))
		visible, err := k.cluster.ReadCommitted(k.Context(), "out")
		require.NoError(k, err)
		require.Len(k, visible, 1)
		k.requireValues(values{"repaired_markers": 1})
		require.Empty(k, k.keysWith("WriteTxnMarkers"))
	})
}

func (k *kit) pool(nc *netclient.Client, n int) *txnsession.Pool {
	k.Helper()
	p, err := txnsession.NewPool(nc, "api", n)
	require.NoError(k, err)
	k.Cleanup(func() { _ = p.Close(context.Background()) })
	require.NoError(k, p.Initialize(k.Context()))
	return p
}

func TestPoolUsage(t *testing.T) {
	inBubble(t, func(k *kit) {
		requireUsage := func(idle, acquired, restoring, waiters float64) {
			k.Helper()
			bubble.Pass(0)
			k.requireValues(values{
				"pool.sessions api idle": idle, "pool.sessions api acquired": acquired, "pool.sessions api restoring": restoring,
				"pool.waiters api": waiters, "pool.fenced api": 0,
			})
		}
		p := k.pool(k.nc, 2)
		requireUsage(2, 0, 0, 0)
		first, err := p.Acquire(k.Context())
		require.NoError(k, err)
		_, err = p.Acquire(k.Context())
		require.NoError(k, err)
		go func() {
			assert.NoError(k, p.Do(k.Context(), func(context.Context, *txnsession.Session) error { return nil }))
		}()
		requireUsage(0, 2, 0, 1)

		k.write(first)
		abort := k.inject(kmsg.EndTxn, txntest.Delay, 1, 0)
		p.Release(first)
		requireUsage(0, 1, 1, 1)
		abort.Remove()
		bubble.Pass(5 * time.Second)
		requireUsage(1, 1, 0, 0)

		require.NoError(k, p.Close(k.Context()))
		require.Empty(k, k.keysWith("api"))
	})
}

func TestIdlePoolThatIsTakenOverIsFenced(t *testing.T) {
	inBubble(t, func(k *kit) {
		old := k.pool(k.nc, 1)
		successor := k.pool(k.nc, 1)
		require.NoError(k, successor.Do(k.Context(), func(ctx context.Context, s *txnsession.Session) error {
			p, err := producer.For(s)
			require.NoError(k, err)
			return p.ProduceSync(ctx, &kgo.Record{Topic: "out"}).FirstErr()
		}))
		bubble.Pass(time.Minute)
		k.requireValues(values{"pool.fenced api": 1, "pool.sessions api idle": 2})
		require.NoError(k, old.Close(k.Context()))
		k.requireValues(values{"pool.fenced api": 0, "pool.sessions api idle": 1})
	})
}

// closeOnOpen has another goroutine close the pool before the collector hears that it is open.
type closeOnOpen struct{ *metrics.Collector }

func (h closeOnOpen) OnPoolOpen(p *txnsession.Pool) {
	var closing sync.WaitGroup
	closing.Go(func() { _ = p.Close(context.Background()) })
	closing.Wait()
	h.Collector.OnPoolOpen(p)
}

func TestPoolThatIsClosedDuringInitializeLeavesNoSeries(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.pool(k.client(netclient.WithHooks(closeOnOpen{k.collector})), 1)
		require.Empty(k, k.keysWith("api"))
	})
}
