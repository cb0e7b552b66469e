package repairtest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const (
	poolSize         = 32
	uncheckedWarning = "cannot check for lost transaction markers"
)

// takeover is a pool that is not initialized yet. Two of its IDs had a predecessor whose commit marker is lost. The
// coordinator does not know the other IDs, so a response about several IDs has both states and errors.
type takeover struct {
	*testkit.Kit
	pool *txnsession.Pool
	log  testkit.Log
}

var usedIDs = []string{"p-17", "p-25"}

func newTakeover(t *testing.T) *takeover {
	t.Helper()
	cluster, kit := newOneBroker(t)
	k := &takeover{Kit: kit}
	for _, id := range usedIDs {
		nc := k.Client()
		predecessor := k.Session(nc, id)
		require.NoError(t, predecessor.Initialize(k.Ctx()))
		require.NoError(t, beginWith(k.Ctx(), predecessor, id))
		restore, err := cluster.TakeOffline("t", 0)
		require.NoError(t, err)
		require.NoError(t, predecessor.Commit(k.Ctx()))
		nc.Close()
		restore()
	}
	var err error
	k.pool, err = txnsession.NewPool(k.Client(kgo.WithLogger(&k.log)), "p", poolSize)
	require.NoError(t, err)
	t.Cleanup(func() { _ = k.pool.Close(context.Background()) })
	return k
}

// newOneBroker starts a cluster whose only broker coordinates all IDs, and returns a kit that can inject faults.
func newOneBroker(t *testing.T) (*txntest.Cluster, *testkit.Kit) {
	t.Helper()
	cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
	kit := &testkit.Kit{T: t, Seeds: cluster.ListenAddrs(), Topic: "t", Dial: testkit.DialerOf(t, cluster.Opts())}
	kit.NewNet()
	return cluster, kit
}

// beginWith begins a transaction and writes one record in it.
func beginWith(ctx context.Context, s *txnsession.Session, value string) error {
	out, err := producer.For(s)
	if err != nil {
		return err
	}
	if err := s.Begin(ctx); err != nil {
		return err
	}
	return out.ProduceSync(ctx, &kgo.Record{Topic: "t", Value: []byte(value)}).FirstErr()
}

// delayDescribes holds back each response to DescribeTransactions for d, or forever if d is 0.
func delayDescribes(net *faultnet.Net, d time.Duration) *faultnet.Injection {
	return net.Inject(faultnet.Fault{Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: d})
}

// requireRepairs aborts a transaction with each ID. That discards a predecessor's record unless Initialize has read
// the predecessor's outcome.
func (k *takeover) requireRepairs() {
	k.Helper()
	for range poolSize {
		s, err := k.pool.Acquire(k.Ctx())
		require.NoError(k, err)
		k.Cleanup(func() { k.pool.Release(s) })
		require.NoError(k, beginWith(k.Ctx(), s, "aborted"))
		require.NoError(k, s.Abort(k.Ctx()))
	}
	require.Equal(k, usedIDs, testkit.Values(k.Committed()))
	require.Len(k, k.log.Lines("repaired a transaction marker"), len(usedIDs))
	require.Empty(k, k.log.Lines(uncheckedWarning))
}

func TestPoolReadsEveryPredecessorFromASlowCoordinator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newTakeover(t)
		slow := delayDescribes(k.Net, 700*time.Millisecond)
		require.NoError(t, k.pool.Initialize(k.Ctx()))
		require.Positive(t, slow.Hits())
		slow.Remove()
		k.requireRepairs()
		require.Less(t, slow.Hits(), poolSize/2, "the IDs share their requests")
	})
}

func TestPoolWaitsForACoordinatorThatGoesDownDuringTheLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newTakeover(t)
		held := delayDescribes(k.Net, 0)
		time.AfterFunc(time.Second, k.Net.DownAll)
		time.AfterFunc(30*time.Second, held.Remove)
		time.AfterFunc(time.Minute, k.Net.UpAll)
		require.NoError(t, k.pool.Initialize(k.Ctx()))
		require.Positive(t, held.Hits())
		k.requireRepairs()
	})
}

func TestPoolStopsWaitingForACoordinatorThatIgnoresTheLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newTakeover(t)
		delayDescribes(k.Net, 0)
		// Each ID waits for 16 s. One whose FindCoordinator is queued behind an ignored request starts that wait late.
		require.NoError(t, k.pool.Initialize(k.Within(poolSize*16*time.Second)))
		require.Len(t, k.log.Lines(uncheckedWarning), poolSize)
	})
}
