package repairtest_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// busyPool is a pool in which each session has an open transaction with one record.
type busyPool struct {
	*testkit.Kit
	cluster  *txntest.Cluster
	nc       *netclient.Client
	sessions []*txnsession.Session
	log      testkit.Log
}

func newBusyPool(t *testing.T) *busyPool {
	t.Helper()
	k := new(busyPool)
	k.cluster, k.Kit = newOneBroker(t)
	k.nc = k.Client(kgo.WithLogger(&k.log))
	pool, err := txnsession.NewPool(k.nc, "p", poolSize)
	require.NoError(t, err)
	t.Cleanup(func() { _ = pool.Close(context.Background()) })
	require.NoError(t, pool.Initialize(k.Ctx()))
	for range poolSize {
		s, err := pool.Acquire(k.Ctx())
		require.NoError(t, err)
		t.Cleanup(func() { pool.Release(s) })
		require.NoError(t, beginWith(k.Ctx(), s, "committed"))
		k.sessions = append(k.sessions, s)
	}
	return k
}

func (k *busyPool) commitAll() {
	k.Helper()
	for _, s := range k.sessions {
		require.NoError(k, s.Commit(k.Ctx()))
	}
}

// abortAfterOutage tells the netclient of an outage, so that all sessions check their markers concurrently. Each then
// aborts a transaction, which discards its previous record if that still lacks a marker.
func (k *busyPool) abortAfterOutage() {
	k.Helper()
	door.Of(k.nc).NoteOutage()
	ctx := k.Within(time.Minute)
	var aborts errgroup.Group
	for _, s := range k.sessions {
		aborts.Go(func() error {
			if err := beginWith(ctx, s, "aborted"); err != nil {
				return err
			}
			return s.Abort(ctx)
		})
	}
	require.NoError(k, aborts.Wait())
}

func (k *busyPool) requireOnlyCommitted() {
	k.Helper()
	require.Equal(k, slices.Repeat([]string{"committed"}, poolSize), testkit.Values(k.Committed()))
}

func TestBusyPoolRepairsEveryMarkerAtASlowCoordinator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBusyPool(t)
		restore, err := k.cluster.TakeOffline("t", 0)
		require.NoError(t, err)
		k.commitAll()
		restore()
		slow := delayDescribes(k.Net, 700*time.Millisecond)
		k.abortAfterOutage()
		require.Positive(t, slow.Hits())
		k.requireOnlyCommitted()
		require.Len(t, k.log.Lines("repaired a transaction marker"), poolSize)
		require.Empty(t, k.log.Lines(uncheckedWarning))
	})
}

func TestBusyPoolThatLostNoMarkerLogsNoneAtASlowCoordinator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBusyPool(t)
		k.commitAll()
		slow := delayDescribes(k.Net, 700*time.Millisecond)
		k.abortAfterOutage()
		require.Positive(t, slow.Hits())
		k.requireOnlyCommitted()
		require.Empty(t, k.log.Lines("marker"))
	})
}

func TestBusyPoolStopsWaitingForACoordinatorThatIgnoresTheCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newBusyPool(t)
		k.commitAll()
		ignored := delayDescribes(k.Net, 0)
		k.abortAfterOutage()
		require.Positive(t, ignored.Hits())
		k.requireOnlyCommitted()
		require.Len(t, k.log.Lines(uncheckedWarning), poolSize)
	})
}
