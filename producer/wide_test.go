package producer_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const (
	simulatedTrip = 10 * time.Millisecond
	keyRegister   = int16(kmsg.AddPartitionsToTxn)
)

// spread is a producer on a cluster whose node n leads partition n. Node 0 is the coordinator.
type spread struct {
	*kit

	cluster *txntest.Cluster
	brokers int
	s       *txnsession.Session
	p       *producer.Producer
}

// onBrokers runs test in a bubble. Markers may be lost, unless opts say otherwise.
func onBrokers(t *testing.T, brokers int, test func(*testing.T, *spread), opts ...kgo.Opt) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(brokers), txntest.SeedTopics(int32(brokers), "t"))
		for n := range int32(brokers) {
			require.NoError(t, c.MoveLeader("t", n, n))
		}
		require.NoError(t, c.MoveCoordinator("id", 0))
		k := &spread{kit: &kit{Kit: testkit.New(t, c.ListenAddrs(), "t")}, cluster: c, brokers: brokers}
		k.Dial = testkit.DialerOf(t, c.Opts())
		k.NewNet()
		k.nc = k.client(append([]kgo.Opt{netclient.RepairLostMarkers(true)}, opts...)...)
		k.s = k.Session(k.nc, "id")
		require.NoError(t, k.s.Initialize(k.Ctx()))
		k.p = k.producer(k.s)
		test(t, k)
	})
}

func (k *spread) oneEach(value string) (rs []*kgo.Record) {
	for n := range k.brokers {
		rs = append(rs, k.rec(n, value))
	}
	return rs
}

func (k *spread) assign(replicas map[int32][]int32) {
	assigned, err := kadm.NewClient(k.Kgo()).AlterPartitionAssignments(k.Ctx(), kadm.AlterPartitionAssignmentsReq{"t": replicas})
	require.NoError(k, err)
	require.NoError(k, assigned.Error())
}

// warmUp opens the connections, and gives each later request a round trip.
func (k *spread) warmUp() {
	for range 2 { // the second Begin queries the transaction version
		k.write(k.p, k.oneEach("warm")...)
	}
	synctest.Wait()
	k.Net.Reset()
	k.Net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: simulatedTrip})
}

// roundTrips returns how many sequential round trips fn takes after a pause.
func roundTrips(pause time.Duration, fn func()) float64 {
	time.Sleep(pause) // the bubble's clock
	began := time.Now()
	fn()
	return float64(time.Since(began)) / float64(simulatedTrip)
}

// registrations returns the partitions of each AddPartitionsToTxn.
func (k *spread) registrations() (all [][]int32) {
	for _, r := range k.Net.Log() {
		if r.Key == keyRegister {
			req, err := r.Decode()
			require.NoError(k, err)
			all = append(all, slices.Sorted(slices.Values(req.(*kmsg.AddPartitionsToTxnRequest).Topics[0].Partitions)))
		}
	}
	return all
}

// produceAsync returns the results of ProduceSync, which it runs in the background.
func (k *spread) produceAsync(limit time.Duration, rs ...*kgo.Record) <-chan kgo.ProduceResults {
	ctx, results := k.Within(limit), make(chan kgo.ProduceResults, 1)
	go func() { results <- k.p.ProduceSync(ctx, rs...) }()
	return results
}

func writtenTo(results kgo.ProduceResults) (partitions []int32) {
	for _, r := range results {
		if r.Err == nil {
			partitions = append(partitions, r.Record.Partition)
		}
	}
	return partitions
}

func TestRoundTripsDoNotGrowWithBrokers(t *testing.T) {
	for _, brokers := range []int{1, 3, 12, 48} {
		t.Run(fmt.Sprint(brokers, " brokers"), func(t *testing.T) {
			onBrokers(t, brokers, func(t *testing.T, k *spread) {
				k.warmUp()
				write := func() { k.write(k.p, k.oneEach("v")...) }
				got := []float64{roundTrips(500*time.Millisecond, write), roundTrips(1500*time.Millisecond, write), roundTrips(0, write)}

				// The registration, Produce and EndTxn. After a long pause, the leaders are queried first. Without a
				// pause, the markers are polled and confirmed.
				want := []float64{3, 4, 5}
				if brokers == 1 {
					want = []float64{2, 2, 3}
				}
				require.InDeltaSlice(t, want, got, 0.2)
				require.Len(t, k.Committed(), 5*brokers)
			})
		})
	}
}

func TestOneLeaderNeedsNoFurtherRequest(t *testing.T) {
	onBrokers(t, 3, func(t *testing.T, k *spread) {
		require.NoError(t, k.cluster.MoveLeader("t", 1, 2))
		write := func() { k.write(k.p, k.rec(1, "a"), k.rec(2, "b")) }
		write()
		k.Net.Reset()
		require.Zero(t, roundTrips(500*time.Millisecond, write))
		synctest.Wait()
		require.Equal(t, 2, k.Net.Requests(faultnet.Any), "Produce and EndTxn")
	})
}

func TestWriteAfterAShortPauseAwaitsAPollOnlyIfMarkersWereLate(t *testing.T) {
	onBrokers(t, 1, func(t *testing.T, k *spread) {
		k.warmUp()
		write := func() { k.write(k.p, k.rec(0, "v")) }
		require.InDelta(t, 2, roundTrips(80*time.Millisecond, write), 0.01)

		time.AfterFunc(50*time.Millisecond, k.cluster.StallMarkers())
		write()
		write()
		require.InDelta(t, 3, roundTrips(80*time.Millisecond, write), 0.01)
	})
}

func TestGatheringEndsWithoutRelease(t *testing.T) {
	onBrokers(t, 3, func(t *testing.T, k *spread) {
		k.warmUp()
		w, err := writer.For(k.s, nil)
		require.NoError(t, err)
		require.NoError(t, k.s.Begin(k.Ctx()))
		defer w.Gather()()
		for i := range 1000 {
			synctest.Wait()
			require.Zero(t, k.Requests(kmsg.Produce)+k.Requests(kmsg.AddPartitionsToTxn))
			k.p.Produce(k.Ctx(), k.rec(i%3, "v"), nil)
		}
		require.NoError(t, k.Net.WaitRequests(k.Ctx(), int16(kmsg.Produce), 3))
		require.Equal(t, [][]int32{{0, 1, 2}}, k.registrations())
	})
}

func TestMarkersAreNotConfirmedWithoutRepair(t *testing.T) {
	onBrokers(t, 3, func(t *testing.T, k *spread) {
		k.warmUp()
		k.write(k.p, k.oneEach("a")...)
		k.write(k.p, k.oneEach("b")...)
		require.Len(t, k.registrations(), 2)
		require.Zero(t, k.Requests(kmsg.Metadata))
	}, netclient.RepairLostMarkers(false))
}

func TestLaterRecordsShareARegistration(t *testing.T) {
	onBrokers(t, 6, func(t *testing.T, k *spread) {
		k.warmUp()
		require.NoError(t, k.s.Begin(k.Ctx()))
		rs := k.oneEach("v")
		first := k.produceAsync(time.Minute, rs[:2]...)
		require.NoError(t, k.Net.WaitRequests(k.Ctx(), keyRegister, 1))
		for _, r := range rs[2:] {
			k.p.Produce(k.Ctx(), r, nil)
			synctest.Wait()
		}
		require.NoError(t, k.s.Commit(k.Ctx()))
		require.NoError(t, (<-first).FirstErr())
		require.Equal(t, [][]int32{{0, 1}, {2, 3, 4, 5}}, k.registrations())
	})
}

func TestOffsetsFollowTheWritesWithoutAwaitingThem(t *testing.T) {
	onBrokers(t, 3, func(t *testing.T, k *spread) {
		offsets := map[string]map[int32]kgo.EpochOffset{"t": {0: {Epoch: -1, Offset: 1}}}
		transact := func() {
			require.NoError(t, k.s.Begin(k.Ctx()))
			written := k.produceAsync(time.Minute, k.oneEach("v")...)
			synctest.Wait()
			require.NoError(t, k.s.SendOffsets(k.Ctx(), offsets, txnsession.Unfenced("g")))
			require.NoError(t, k.s.Commit(k.Ctx()))
			require.NoError(t, (<-written).FirstErr())
		}
		transact()
		k.warmUp()
		require.InDelta(t, 3.5, roundTrips(500*time.Millisecond, transact), 0.01)
	})
}

func TestFailedRegistrationFallsBack(t *testing.T) {
	for name, fault := range map[string]faultnet.Fault{
		"unsupported":       {Action: faultnet.Answer, Code: kerr.UnsupportedVersion.Code},
		"invalid":           {Action: faultnet.Answer, Code: kerr.InvalidRequest.Code},
		"wrong state":       {Action: faultnet.Answer, Code: kerr.InvalidTxnState.Code},
		"connection closed": {Action: faultnet.CutBefore},
		"response lost":     {Action: faultnet.CutAfter},
	} {
		t.Run(name, func(t *testing.T) {
			onBrokers(t, 3, func(t *testing.T, k *spread) {
				fault.Key, fault.Node, fault.Times = keyRegister, faultnet.Any, faultnet.Forever
				failing := k.Net.Inject(fault)
				for range 2 {
					k.write(k.p, k.oneEach("v")...)
				}
				hits := failing.Hits()
				if fault.Action == faultnet.Answer { // without a response, Commit repeats the add
					require.Equal(t, 2, hits)
				}
				for range 3 {
					k.write(k.p, k.oneEach("v")...)
				}
				require.Equal(t, hits, failing.Hits(), "the session backs off")
				failing.Remove()
				time.Sleep(time.Minute) // the bubble's clock
				k.write(k.p, k.oneEach("v")...)
				require.Len(t, k.registrations(), hits+1)
				require.Len(t, k.Committed(), 18)
			})
		})
	}
}

func TestRejectedPartitionIsLeftToItsProduce(t *testing.T) {
	onBrokers(t, 3, func(t *testing.T, k *spread) {
		k.Net.Inject(faultnet.Fault{
			Key: keyRegister, Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.OperationNotAttempted.Code,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				all := resp.(*kmsg.AddPartitionsToTxnResponse).Topics[0].Partitions
				for i := range all {
					if all[i].Partition == 2 {
						all[i].ErrorCode = kerr.TopicAuthorizationFailed.Code
					}
				}
			},
		})
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: 2, Action: faultnet.Answer, Code: kerr.TopicAuthorizationFailed.Code})
		require.NoError(t, k.s.Begin(k.Ctx()))
		results := k.p.ProduceSync(k.Ctx(), k.oneEach("v")...)
		require.ErrorIs(t, results.FirstErr(), kerr.TopicAuthorizationFailed)
		require.ElementsMatch(t, []int32{0, 1}, writtenTo(results))
		require.Equal(t, [][]int32{{0, 1, 2}, {0, 1}}, k.registrations())
	})
}

func TestUnhealthyPartitionIsNotRegistered(t *testing.T) {
	for name, harm := range map[string]func(*spread){
		"dead leader":   func(k *spread) { k.Net.Down(k.Seeds[2]) },
		"frozen leader": func(k *spread) { k.Net.Blackhole(k.Seeds[2]) },
		"no leader": func(k *spread) {
			_, err := k.cluster.TakeOffline("t", 2)
			require.NoError(k, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onBrokers(t, 3, func(t *testing.T, k *spread) {
				k.warmUp()
				time.Sleep(time.Second) // the bubble's clock
				harm(k)
				require.NoError(t, k.s.Begin(k.Ctx()))
				require.ElementsMatch(t, []int32{0, 1}, writtenTo(k.p.ProduceSync(k.Within(time.Second), k.oneEach("v")...)))
				require.Equal(t, [][]int32{{0, 1}}, k.registrations())
			})
		})
	}
}

// No failover would end the wait for its marker.
func TestOnlyReplicaIsQueriedHoweverRecentlyItResponded(t *testing.T) {
	onBrokers(t, 3, func(t *testing.T, k *spread) {
		k.assign(map[int32][]int32{2: {2}})
		k.warmUp()
		k.Net.Down(k.Seeds[2])
		require.NoError(t, k.s.Begin(k.Ctx()))
		require.ElementsMatch(t, []int32{0, 1}, writtenTo(k.p.ProduceSync(k.Within(time.Second), k.oneEach("v")...)))
		require.Equal(t, [][]int32{{0, 1}}, k.registrations())
	})
}

func TestUnderReplicatedPartitionIsNotRegistered(t *testing.T) {
	onBrokers(t, 4, func(t *testing.T, k *spread) {
		k.assign(map[int32][]int32{0: {0, 1, 2}, 1: {1, 2, 3}, 2: {2, 3}})
		require.NoError(t, k.cluster.KillNode(3))
		write := func() { k.write(k.p, k.oneEach("v")[:3]...) }
		write()
		require.Equal(t, [][]int32{{0, 1}}, k.registrations())

		require.NoError(t, k.cluster.RestartNode(3))
		roundTrips(10*time.Second, write)
		roundTrips(time.Second, write)
		require.Equal(t, []int32{0, 1, 2}, k.registrations()[2], "the replica is back")
	})
}

// No connection breaks and no Produce fails, so only the confirmation can notice the outage.
func TestWideAbortErasesNoCommitWithALostMarker(t *testing.T) {
	for _, width := range []int{1, 3} {
		for _, isBack := range []bool{true, false} {
			t.Run(fmt.Sprintf("after %d partitions, leader back: %v", width, isBack), func(t *testing.T) {
				onBrokers(t, 3, func(t *testing.T, k *spread) {
					require.NoError(t, k.s.Begin(k.Ctx()))
					require.NoError(t, k.p.ProduceSync(k.Ctx(), k.oneEach("committed")[:width]...).FirstErr())
					restore, err := k.cluster.TakeOffline("t", 0)
					require.NoError(t, err)
					require.NoError(t, k.s.Commit(k.Ctx()))
					synctest.Wait()
					if isBack {
						restore()
					}

					require.NoError(t, k.s.Begin(k.Ctx()))
					require.Subset(t, writtenTo(k.p.ProduceSync(k.Within(time.Second), k.oneEach("aborted")...)), []int32{1, 2})
					restore()
					require.NoError(t, k.s.Abort(k.Ctx()))
					require.NoError(t, readback.AwaitEnded(k.Ctx(), k.cluster.Opts(), "t"))
					require.Equal(t, slices.Repeat([]string{"committed"}, width), testkit.Values(k.Committed()))
				})
			})
		}
	}
}

func TestFailedPollConfirmsNoMarker(t *testing.T) {
	onBrokers(t, 3, func(t *testing.T, k *spread) {
		k.warmUp()
		k.Net.Reset()
		failing := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Times: faultnet.Forever,
			Action: faultnet.Answer, Code: kerr.NotCoordinator.Code,
		})
		k.write(k.p, k.oneEach("a")...)
		k.write(k.p, k.oneEach("b")...)
		require.Positive(t, failing.Hits())
		require.Len(t, k.registrations(), 1)
	})
}
