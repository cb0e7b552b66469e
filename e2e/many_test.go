package e2e_test

import (
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// A thousand sessions share one client of a cluster of three nodes. Each commits a record,
// and none is closed. The numbers of goroutines and connections depend on the client's
// lanes, not on the sessions.
func TestAThousandSessions(t *testing.T) {
	const (
		sessions         = 1000
		concurrency      = 64
		nodes            = 3
		coordinatorLanes = 2
		produceLanes     = 3
		lookupLanes      = 1
	)
	k := onKafka(t, kafkatest.ThreeNodes(), 12)
	nc := k.Client(netclient.CoordinatorLanes(coordinatorLanes), netclient.ProduceLanes(produceLanes))
	before := runtime.NumGoroutine()

	var mu sync.Mutex
	var open []*txnsession.Session
	var work errgroup.Group
	work.SetLimit(concurrency)
	start := func(from, to int) {
		for i := from; i < to; i++ {
			work.Go(func() error {
				s, err := txnsession.New(nc, fmt.Sprintf("%s-%d", kafkatest.UniqueID(t), i))
				if err != nil {
					return err
				}
				mu.Lock()
				open = append(open, s)
				mu.Unlock()
				return commitOne(k, s, i)
			})
		}
		require.NoError(t, work.Wait())
	}
	// idle is the number of goroutines once nothing is under way any more.
	idle := func() int {
		last, same := runtime.NumGoroutine(), 0
		require.Eventually(t, func() bool {
			now := runtime.NumGoroutine()
			if same++; now != last {
				last, same = now, 0
			}
			return same == 10
		}, quiet, quiet/1000, "the number of goroutines does not change any more")
		return last - before
	}

	start(0, 100)
	few := idle()
	start(100, sessions)
	many := idle()
	t.Logf("goroutines with 100 sessions: %d, with %d: %d", few, sessions, many)

	lanes := coordinatorLanes + produceLanes + lookupLanes
	// Each lane may have a connection to each node, and one to each seed.
	require.Less(t, many, 50+lanes*2*nodes*2)
	require.Less(t, many, few+50, "more sessions need no more goroutines")

	log := k.Net.Log()
	// The DescribeTransactions before a takeover uses the lookup lane.
	writes := slices.DeleteFunc(slices.Clone(coordinatorKeys), func(key kmsg.Key) bool { return key == kmsg.DescribeTransactions })
	coordinators, produce := carrying(log, writes...), carrying(log, kmsg.Produce)
	require.LessOrEqual(t, len(carrying(log, kmsg.DescribeTransactions)), lookupLanes*nodes)
	t.Logf("connections: %d in all, %d to coordinators, %d with Produce; %d requests", len(keysOf(log)), len(coordinators), len(produce), len(log))
	require.LessOrEqual(t, len(coordinators), coordinatorLanes*nodes)
	require.LessOrEqual(t, len(produce), produceLanes*nodes)
	require.LessOrEqual(t, len(keysOf(log)), lanes*2*nodes)
	requireApart(t, log)
	require.Equal(t, sessions, k.Requests(kmsg.EndTxn), "one EndTxn each")

	want := make([]string, sessions)
	for i := range want {
		want[i] = fmt.Sprint(i)
	}
	require.ElementsMatch(t, want, testkit.Values(k.Committed()))
	for _, s := range open {
		require.Equal(t, txnsession.StateReady, s.State())
		require.NoError(t, s.Close(k.Ctx()))
	}
}

// commitOne initializes s and commits one record with number as its value.
func commitOne(k *kit, s *txnsession.Session, number int) error {
	ctx := k.Context()
	if err := s.Initialize(ctx); err != nil {
		return err
	}
	p, err := producer.New(s)
	if err != nil {
		return err
	}
	if err := s.Begin(ctx); err != nil {
		return err
	}
	r := record(0, fmt.Sprint(number))
	r.Topic = k.Topic
	p.Produce(ctx, r, nil)
	return s.Commit(ctx)
}
