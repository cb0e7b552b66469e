package txnsession_test

import (
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// firstWork begins a transaction and returns when its work may be sent.
func (k *kit) firstWork(s *txnsession.Session) error {
	if err := s.Begin(k.Ctx()); err != nil {
		return err
	}
	return s.AddPartitions(k.Ctx(), map[string][]int32{topic: {0}})
}

// justCommitted returns a session whose transaction has just ended.
func (k *kit) justCommitted(id string) *txnsession.Session {
	s := k.ready(id)
	k.commitNext(s, id)
	return s
}

func TestSessionsShareMarkerPolling(t *testing.T) {
	for name, version := range map[string]int16{"TV2": 2, "TV0": 0} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				sessions := make([]*txnsession.Session, 60)
				for i := range sessions {
					sessions[i] = k.justCommitted(strconv.Itoa(i))
					require.NoError(t, k.firstWork(sessions[i]))
					require.NoError(t, k.sendOffsets(k.Ctx(), sessions[i]))
				}
				time.Sleep(30 * time.Millisecond) // the bubble's clock
				resume := k.cluster.StallMarkers()
				requests := func() int { return k.Requests(kmsg.DescribeTransactions) + k.Requests(kmsg.AddPartitionsToTxn) }
				before := requests()
				var g errgroup.Group
				for _, s := range sessions {
					require.NoError(t, s.Commit(k.Ctx()))
					g.Go(func() error { return k.firstWork(s) })
				}
				time.Sleep(50 * time.Millisecond) // the bubble's clock
				polls := requests() - before
				resume()
				require.NoError(t, g.Wait())
				require.InDelta(t, 3, polls, 2, "requests for 60 sessions")
			}, txntest.TransactionVersion(version))
		})
	}
}

func TestSlowMarkersDelayNoOtherSession(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		k.rewrite(kmsg.DescribeTransactions, forever, func(_ kmsg.Request, resp kmsg.Response) {
			states := resp.(*kmsg.DescribeTransactionsResponse).TransactionStates
			for i := range states {
				if states[i].TransactionalID == k.id("slow") {
					states[i].State = "PrepareCommit"
				}
			}
		})
		slow, began := k.justCommitted("slow"), time.Now()
		var g errgroup.Group
		g.Go(func() error { return k.firstWork(slow) })
		time.Sleep(500 * time.Millisecond) // the bubble's clock

		quick := k.justCommitted("quick")
		ended := time.Now()
		require.NoError(t, k.firstWork(quick))
		require.Zero(t, time.Since(ended))

		require.NoError(t, g.Wait())
		require.WithinDuration(t, began.Add(time.Second), time.Now(), 50*time.Millisecond)
	})
}

func TestPollingAdaptsToMarkerLatency(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		const take = 30 * time.Millisecond
		s := k.begun("id")
		var queries []int
		for range 60 {
			require.NoError(t, k.sendOffsets(k.Ctx(), s))
			time.AfterFunc(take, k.cluster.StallMarkers())
			before, ended := k.Requests(kmsg.DescribeTransactions), time.Now()
			require.NoError(t, s.Commit(k.Ctx()))
			require.NoError(t, k.firstWork(s))
			require.WithinRange(t, time.Now(), ended.Add(take), ended.Add(take+take/4))
			queries = append(queries, k.Requests(kmsg.DescribeTransactions)-before)
		}
		require.Greater(t, queries[0], 10)
		require.LessOrEqual(t, queries[len(queries)-1], 3)
	})
}

func TestSlowMarkersDoNotDelayLaterPolls(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		for i := range 100 {
			take := 2 * time.Millisecond
			if i%10 == 9 {
				take = 500 * time.Millisecond
			}
			require.NoError(t, k.sendOffsets(k.Ctx(), s))
			time.AfterFunc(take, k.cluster.StallMarkers())
			ended := time.Now()
			require.NoError(t, s.Commit(k.Ctx()))
			require.NoError(t, k.firstWork(s))
			require.WithinRange(t, time.Now(), ended.Add(take), ended.Add(take+take/4+2*time.Millisecond))
		}
	})
}

func TestOldMarkersAreNotPolled(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s := k.justCommitted("id")
		time.Sleep(time.Second)                         // the bubble's clock
		before := k.Requests(kmsg.DescribeTransactions) // Initialize has sent one
		k.commitNext(s, "later")
		require.Equal(t, before, k.Requests(kmsg.DescribeTransactions))
	})
}

func TestCloseStopsMarkerPolling(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		defer k.cluster.StallMarkers()()
		s := k.justCommitted("id")
		require.NoError(t, s.Begin(k.Ctx()))
		synctest.Wait()
		require.NoError(t, s.Close(k.Ctx()))
		polls := k.Requests(kmsg.DescribeTransactions)
		require.Greater(t, polls, 1, "Initialize has sent one")
		time.Sleep(time.Second) // the bubble's clock
		require.Equal(t, polls, k.Requests(kmsg.DescribeTransactions))
	})
}

func TestWorkContinuesIfMarkerPollingFails(t *testing.T) {
	for _, action := range []faultnet.Action{faultnet.Answer, faultnet.CutBefore} {
		withHeartbeats(t, func(t *testing.T, k *kit) {
			s, ended := k.justCommitted("id"), time.Now()
			rejected := k.inject(kmsg.DescribeTransactions, action, forever, kerr.NotCoordinator.Code)
			require.NoError(t, k.firstWork(s))
			require.Equal(t, 1, rejected.Hits())
			require.Zero(t, time.Since(ended))
		})
	}
}

// On a quiet replicated cluster, a transaction completes only some time after its coordinator has
// received another request.
func TestPollingWakesAQuietCoordinator(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		const replication = 5 * time.Millisecond
		var ended, woken atomic.Pointer[time.Time]
		k.rewrite(kmsg.DescribeTransactions, forever, func(_ kmsg.Request, resp kmsg.Response) {
			if ended.Load() == nil {
				return
			}
			if time.Since(*ended.Load()) >= replication {
				woken.CompareAndSwap(nil, new(time.Now()))
			}
			if at := woken.Load(); at == nil || time.Since(*at) < replication {
				resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].State = "PrepareCommit"
			}
		})
		s := k.begun("id")
		for range 200 {
			require.NoError(t, k.sendOffsets(k.Ctx(), s))
			require.NoError(t, s.Commit(k.Ctx()))
			ended.Store(new(time.Now()))
			woken.Store(nil)
			require.NoError(t, k.firstWork(s))
			require.WithinRange(t, time.Now(), ended.Load().Add(2*replication), ended.Load().Add(4*replication))
		}
	})
}

func TestWorkDoesNotWaitForADistantPoll(t *testing.T) {
	const take, roundTrip = 40 * time.Millisecond, 10 * time.Millisecond
	for name, opts := range map[string][]kgo.Opt{"own lanes": nil, "shared lanes": {netclient.ProduceLanes(1)}} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				k.nc = k.client(opts...)
				k.Net.Inject(faultnet.Fault{Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: forever, Action: faultnet.Delay, Delay: roundTrip})
				s := k.begun("id")
				var waited time.Duration
				for i := range 100 {
					require.NoError(t, k.sendOffsets(k.Ctx(), s))
					time.AfterFunc(take, k.cluster.StallMarkers())
					ended := time.Now()
					require.NoError(t, s.Commit(k.Ctx()))
					require.NoError(t, k.firstWork(s))
					if i >= 50 {
						waited += time.Since(ended) / 50
					}
					time.Sleep(time.Until(ended.Add(2 * take))) // the bubble's clock
				}
				if opts == nil {
					require.InDelta(t, take-roundTrip/2, waited, float64(roundTrip/2))
				} else {
					require.GreaterOrEqual(t, waited, take+roundTrip)
				}
			})
		})
	}
}
