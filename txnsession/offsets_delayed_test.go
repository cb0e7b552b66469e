package txnsession_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

const offsetsMayStayPending = "can still arrive after the commit"

// asRelease gives the kit a client that takes the cluster for an older Kafka, and returns its log.
func (k *kit) asRelease(release string) *testkit.Log {
	k.rewrite(kmsg.ApiVersions, forever, func(_ kmsg.Request, resp kmsg.Response) {
		resp.(*kmsg.ApiVersionsResponse).SupportedFeatures = nil
	})
	log := new(testkit.Log)
	k.nc = k.client(kgo.MaxVersions(kversion.FromString(release)), kgo.WithLogger(log))
	return log
}

func TestCommitRenewsTheEpochOnlyWhereDelayedOffsetsWouldBeAccepted(t *testing.T) {
	for release, want := range map[string]struct {
		renews   bool
		warnings int
	}{"2.8": {warnings: 1}, "3.0": {renews: true}, "3.6": {renews: true}, "3.7": {}} {
		t.Run(release, func(t *testing.T) {
			onTV0(t, func(t *testing.T, k *kit) {
				log := k.asRelease(release)
				s, _ := k.open("id", "first")
				k.loseAWrite(s)
				epoch := s.ProducerEpoch()
				require.NoError(t, s.Commit(k.Ctx()))
				require.Equal(t, want.renews, s.ProducerEpoch() > epoch)
				verdict, _ := k.outcome(s)
				require.Equal(t, txnsession.Committed, verdict)
				k.commitNext(s, "next")

				epoch = s.ProducerEpoch()
				require.NoError(t, s.Begin(k.Ctx()))
				require.NoError(t, k.sendOffsets(k.Ctx(), s))
				require.NoError(t, s.Commit(k.Ctx()))
				require.Equal(t, epoch, s.ProducerEpoch(), "a healthy commit")
				require.Len(t, log.Lines(offsetsMayStayPending), want.warnings)
				require.Equal(t, []string{"first", "next"}, k.committed())
			})
		})
	}
}

func TestNoAbortFollowsACommitWhoseMarkerMayBeLost(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		k.rewrite(kmsg.ApiVersions, forever, func(_ kmsg.Request, resp kmsg.Response) {
			kafka43 := kmsg.ApiVersionsResponseSupportedFeature{Name: "metadata.version", MaxVersion: 30}
			resp.(*kmsg.ApiVersionsResponse).SupportedFeatures = []kmsg.ApiVersionsResponseSupportedFeature{kafka43}
		})
		s := k.openInDoubt(kversion.V3_3_0())
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, 1, k.Requests(kmsg.AddOffsetsToTxn))
	})
}

func TestPreparedTransactionWithDelayedOffsetsKeepsItsEpoch(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		log := k.asRelease("3.3")
		s, _ := k.open("id", "first")
		k.loseAWrite(s)
		prepared, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		require.Len(t, log.Lines(offsetsMayStayPending), 1)
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, prepared.ProducerEpoch, k.describe("id").ProducerEpoch)
		require.Len(t, log.Lines(offsetsMayStayPending), 1)
	})
}

func TestInitializeFencesTheDelayedOffsetsOfAnUnresolvedCommit(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		k.asRelease("3.3")
		s, _ := k.open("id", "first")
		k.loseAWrite(s)
		k.leaveUnresolved(s, faultnet.CutAfter)
		require.NoError(t, s.Initialize(k.Ctx()))
		require.Greater(t, k.Requests(kmsg.AddOffsetsToTxn), 1)
		k.commitNext(s, "next")
		require.Equal(t, []string{"first", "next"}, k.committed())
	})
}

func TestPoolContinuesAfterAnInterruptedFenceOfOffsets(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.AddOffsetsToTxn, kmsg.DescribeTransactions, kmsg.InitProducerID} {
		for _, action := range []faultnet.Action{faultnet.CutBefore, faultnet.CutAfter} {
			for _, pause := range []time.Duration{0, 2 * time.Minute} {
				t.Run(fmt.Sprint(key.Name(), "/", action, "/", pause), func(t *testing.T) {
					onTV0(t, func(t *testing.T, k *kit) {
						k.backoff = 100 * time.Millisecond
						k.asRelease("3.3")
						p := k.pool(1)
						s := k.acquireOpen(p, "first")
						k.loseAWrite(s)
						idleFor(10 * time.Second) // the empty transaction gets a start time of its own
						cut := k.inject(key, action, forever, 0)
						began := time.Now()
						require.NoError(t, s.Commit(k.Ctx()))
						require.Less(t, time.Since(began), 6*time.Second)
						require.Positive(t, cut.Hits())
						cut.Remove()
						p.Release(s)
						idleFor(pause)
						require.NoError(t, p.Do(k.Ctx(), k.producing("next")))
						require.ElementsMatch(t, []string{"first", "next"}, k.committed())
					})
				})
			}
		}
	}
}

func TestSendOffsetsWarnsOnlyIfADelayedRequestCouldReplaceThem(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		log := k.withLog()
		s := k.begun("id")
		warnsOf := func(offset int64, group string) bool {
			offsets := map[string]map[int32]kgo.EpochOffset{k.Topic: {0: {Epoch: -1, Offset: offset}}}
			require.NoError(t, s.SendOffsets(k.Ctx(), offsets, txnsession.Unfenced(k.mark+group)))
			return len(log.Lines("would replace newer offsets")) > 0
		}
		require.False(t, warnsOf(0, "g"))
		k.loseAWrite(s) // with offset 1
		require.False(t, warnsOf(1, "g"))
		require.False(t, warnsOf(2, "other"))
		require.True(t, warnsOf(2, "g"))
	})
}

func TestOffsetsThatGotAResponseCannotArriveLate(t *testing.T) {
	for _, release := range []string{"2.8", "3.6", "3.9"} {
		for _, key := range []kmsg.Key{kmsg.AddOffsetsToTxn, kmsg.TxnOffsetCommit} {
			t.Run(release+"/"+key.Name(), func(t *testing.T) {
				onTV0(t, func(t *testing.T, k *kit) {
					log := k.asRelease(release)
					s := k.ready("id")
					for _, end := range []func(context.Context) error{s.Commit, s.Abort} {
						require.NoError(t, s.Begin(k.Ctx()))
						moved := k.inject(key, faultnet.Answer, 1, kerr.NotCoordinator.Code)
						for offset := range int64(2) {
							offsets := map[string]map[int32]kgo.EpochOffset{k.Topic: {0: {Epoch: -1, Offset: offset}}}
							require.NoError(t, s.SendOffsets(k.Ctx(), offsets, txnsession.Unfenced("g")))
						}
						require.Equal(t, 1, moved.Hits())
						require.NoError(t, end(k.Ctx()))
					}
					require.Empty(t, log.Lines(""))
					require.Equal(t, 1, k.Requests(kmsg.InitProducerID))
				})
			})
		}
	}
}

// docs/reference/sessions.md advises sending the offsets once, just before Commit.
func TestOffsetsThatAreSentOnceSurviveADelayedCopy(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		ctx := e.Within(time.Minute)
		network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, e.Cluster.Opts())))
		defer network.Close()
		nc, err := e.Cluster.NewClient(kgo.Dialer(network.Dial))
		require.NoError(t, err)
		defer nc.Close()
		session := (&bubble.Env{T: t, Cluster: e.Cluster, Client: nc}).Initialized("biller")
		defer session.Close(ctx)
		require.NoError(t, session.Begin(ctx))

		delayed := network.Inject(faultnet.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Action: faultnet.CutLate, Times: 1})
		for _, offset := range bubble.IfFollowed(isFollowed, []int64{2}, []int64{1, 2}) {
			offsets := map[string]map[int32]kgo.EpochOffset{"orders": {0: {Epoch: -1, Offset: offset}}}
			require.NoError(t, session.SendOffsets(ctx, offsets, txnsession.Unfenced("g")))
		}
		require.NoError(t, delayed.Deliver(ctx))
		require.NoError(t, session.Commit(ctx))

		time.Sleep(time.Second) // the bubble's clock
		committed, err := kadm.NewClient(e.Client.KgoClient()).FetchOffsets(ctx, "g")
		require.NoError(t, err)
		require.EqualValues(t, bubble.IfFollowed(isFollowed, 2, 1), committed["orders"][0].At)
	})
}

// docs/lost-markers.md advises keeping transaction.partition.verification.enable on, as it always is in txntest.
func TestPartitionVerificationKeepsDelayedOffsetsFromRewindingAGroup(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		commit := func(s *txnsession.Session, partition int32, offset int64) {
			require.NoError(t, s.Begin(k.Ctx()))
			offsets := map[string]map[int32]kgo.EpochOffset{k.Topic: {partition: {Epoch: -1, Offset: offset}}}
			require.NoError(t, s.SendOffsets(k.Ctx(), offsets, txnsession.Unfenced("g")))
			require.NoError(t, s.Commit(k.Ctx()))
		}
		s := k.ready("id")
		delayed := k.inject(kmsg.TxnOffsetCommit, faultnet.CutLate, 1, 0)
		commit(s, 0, 10)
		require.Equal(t, 1, delayed.Hits())
		commit(k.ready("next-owner"), 0, 20)

		requireStableAt20 := func() {
			synctest.Wait() // for the markers
			offsets, err := kadm.NewClient(k.kgo()).FetchOffsets(kadm.RequireStable(k.Ctx()), "g")
			require.NoError(t, err)
			require.NoError(t, offsets.Error(), "no offsets are pending")
			require.EqualValues(t, 20, offsets[k.Topic][0].At)
		}
		require.NoError(t, delayed.Deliver(k.Ctx()))
		requireStableAt20()
		commit(s, 1, 1) // its marker would commit the delayed copy too
		requireStableAt20()
	})
}
