package producer_test

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// slowBroker is one broker whose writes take 10 ms, behind a seed with an address of its own.
type slowBroker struct {
	*testing.T

	cluster *txntest.Cluster
	net     *faultnet.Net

	dialing    sync.Mutex
	limit      int // of connections; 0: none
	refused    int
	seedIsGone atomic.Bool
}

const seedAddr = "seed.invalid:9092"

func onSlowBroker(t *testing.T, limit int, test func(*slowBroker)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		b := &slowBroker{T: t, limit: limit, cluster: txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))}
		b.net = faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, b.cluster.Opts())), faultnet.WithoutLog())
		t.Cleanup(b.net.Close)
		for _, key := range []kmsg.Key{kmsg.InitProducerID, kmsg.Produce, kmsg.EndTxn} {
			b.net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: 10 * time.Millisecond})
		}
		test(b)
	})
}

func (b *slowBroker) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if addr == seedAddr {
		if b.seedIsGone.Load() {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		addr = b.cluster.ListenAddrs()[0]
	}
	b.dialing.Lock()
	defer b.dialing.Unlock()
	if b.limit > 0 && b.net.Conns() >= b.limit {
		b.refused++
		return nil, &net.OpError{Op: "dial", Err: errors.New("too many connections")}
	}
	return b.net.Dial(ctx, network, addr)
}

// sessions initializes n sessions of a new netclient. Each call of run commits the given number of
// transactions on each, and returns how long that took.
func (b *slowBroker) sessions(prefix string, n int, opts ...kgo.Opt) (run func(transactions int) time.Duration) {
	nc, err := b.cluster.NewClient(append(opts, kgo.SeedBrokers(seedAddr), kgo.Dialer(b.dial))...)
	require.NoError(b, err)
	b.Cleanup(nc.Close)
	sessions := make([]*txnsession.Session, n)
	for i := range sessions {
		sessions[i], err = txnsession.New(nc, prefix+strconv.Itoa(i))
		require.NoError(b, err)
	}
	each := func(fn func(context.Context, *txnsession.Session) error) time.Duration {
		ctx, cancel := context.WithTimeout(b.Context(), time.Minute)
		defer cancel()
		began := time.Now()
		var g errgroup.Group
		for _, s := range sessions {
			g.Go(func() error { return fn(ctx, s) })
		}
		require.NoError(b, g.Wait())
		return time.Since(began)
	}
	each(func(ctx context.Context, s *txnsession.Session) error { return s.Initialize(ctx) })
	return func(transactions int) time.Duration {
		return each(func(ctx context.Context, s *txnsession.Session) error {
			p, err := producer.For(s)
			for i := 0; i < transactions && err == nil; i++ {
				err = s.Begin(ctx)
				p.Produce(ctx, &kgo.Record{Topic: "t"}, nil)
				err = errors.Join(err, s.Commit(ctx))
			}
			return err
		})
	}
}

// otherConns are those of the lookups, to the seed and to the broker.
const otherConns = 2

func TestConnectionsFollowTheDemand(t *testing.T) {
	for sessions, lanes := range map[int]int{1: 1, 20: 20, 80: 64} {
		onSlowBroker(t, 0, func(b *slowBroker) {
			run := b.sessions("id", sessions)
			synctest.Wait()
			require.LessOrEqual(b, b.net.Conns(), 4+otherConns, "Initialize opens no further lanes")
			for range 6 {
				run(1)
			}
			require.InDelta(b, 2*lanes+otherConns/2, b.net.Conns(), otherConns/2, "%d sessions", sessions)
			time.Sleep(45 * time.Second) // the bubble's clock
			require.LessOrEqual(b, b.net.Conns(), 2*4+otherConns)
			time.Sleep(20 * time.Second) // the bubble's clock
			require.LessOrEqual(b, b.net.Conns(), 1)
		})
	}
}

func TestFixedLanesLimitConnections(t *testing.T) {
	t.Parallel()
	onSlowBroker(t, 0, func(b *slowBroker) {
		b.sessions("id", 20, netclient.ProduceLanes(3), netclient.CoordinatorLanes(2))(6)
		require.LessOrEqual(b, b.net.Conns(), 2*(3+2+1), "each lane also connects to the seed")
	})
}

func TestNewLanesNeedNoSeed(t *testing.T) {
	t.Parallel()
	onSlowBroker(t, 0, func(b *slowBroker) {
		run := b.sessions("id", 16)
		run(1)
		b.seedIsGone.Store(true)
		require.Less(b, run(6), time.Second)
		require.Greater(b, b.net.Conns(), 2*12)
	})
}

func TestLanesLeaveRoomUnderAConnectionLimit(t *testing.T) {
	onSlowBroker(t, 36, func(b *slowBroker) {
		run := b.sessions("busy", 40)
		for range 10 { // each round needs 40 connections of both kinds
			require.Less(b, run(1), 5*time.Second)
		}
		synctest.Wait()
		require.LessOrEqual(b, b.net.Conns(), b.limit*2/3)
		require.Less(b, b.sessions("neighbor", 2)(1), time.Second)
		b.dialing.Lock()
		defer b.dialing.Unlock()
		require.Positive(b, b.refused)
		require.Less(b, b.refused, 100, "of 800 requests")
	})
}

// The coordinator freezes while it has one connection, so most commits take new lanes.
func TestNewLanesDoNotDependOnAFrozenBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(3), txntest.SeedTopics(1, "t"))
		require.NoError(t, cluster.MoveLeader("t", 0, 2))
		nc, err := cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		sessions := make([]*txnsession.Session, 4)
		for i := range sessions {
			require.NoError(t, cluster.MoveCoordinator(strconv.Itoa(i), 1))
			sessions[i], err = txnsession.New(nc, strconv.Itoa(i))
			require.NoError(t, err)
			require.NoError(t, sessions[i].Initialize(t.Context()))
			require.NoError(t, sessions[i].Begin(t.Context()))
			p, err := producer.For(sessions[i])
			require.NoError(t, err)
			require.NoError(t, p.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
		}

		require.NoError(t, cluster.FreezeNode(1))
		const timeout = 10 * time.Second // of one request
		ctx, cancel := context.WithTimeout(t.Context(), timeout*5/2)
		defer cancel()
		var commits errgroup.Group
		for _, s := range sessions {
			commits.Go(func() error { return s.Commit(ctx) })
		}
		require.NoError(t, commits.Wait())
	})
}
