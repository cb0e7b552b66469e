package txnsession_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Offsets without a group are rejected. A commit would leave them out.
func TestSendOffsetsNeedsAGroup(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		for _, g := range []txnsession.GroupMetadata{{}, {Group: "g"}, txnsession.GroupOf(k.kgo()), txnsession.GroupOf(nil), txnsession.Unfenced("")} {
			s, _ := k.open("id", "r")
			err := s.SendOffsets(k.Ctx(), k.offsets(0), g)
			require.True(t, txnsession.NeverSent(err) && txnsession.IsAbortable(err), "%+v: %v", g, err)
			require.True(t, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
			require.NoError(t, s.Abort(k.Ctx()))
		}
		require.Zero(t, k.Requests(kmsg.TxnOffsetCommit))
	})
}

// A consumer whose offsets can't be part of the transaction is a mistake that stays. The error
// is none after which a loop tries again.
func TestSendOffsetsOfAWrongConsumer(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		other := k.anotherCluster(txntest.KfakeOpts(kfake.ClusterID("another")))
		s := k.ready("id")
		for _, c := range []struct {
			consumer *kgo.Client
			want     error
		}{
			{k.kgo(kgo.ConsumerGroup("g"), kgo.ConsumeTopics(topic)), txnsession.ErrAutoCommit},
			{other.member(), txnsession.ErrOtherCluster},
		} {
			k.produceOutside(topic, 0, "order")
			other.produceOutside(topic, 0, "order")
			polled := txnsession.PolledBy(c.consumer, c.consumer.PollFetches(k.Ctx()))
			require.NoError(t, s.Begin(k.Ctx()))
			err := s.SendOffsets(k.Ctx(), polled.Offsets, polled.Group)
			require.ErrorIs(t, err, c.want)
			require.False(t, txnsession.IsAbortable(err) || txnsession.NeverSent(err) || txnsession.IsOutcomeUnknown(err), "%v", err)
			err = s.Commit(k.Ctx())
			require.ErrorIs(t, err, txnsession.ErrState, "a commit would leave the offsets out")
			require.ErrorContains(t, err, c.want.Error())
			require.NotContains(t, err.Error(), "interrupted")
			require.NoError(t, s.Abort(k.Ctx()))
		}
		require.Zero(t, k.Requests(kmsg.TxnOffsetCommit))
	})
}

// Invariant 11: a response that leaves a partition out does not say that it was accepted. The
// request is sent again until the response is whole.
func TestResponsesThatLackAPartition(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		for _, lack := range []func(n int) int{func(int) int { return 0 }, func(n int) int { return n - 1 }} {
			responses := k.rewrite(kmsg.TxnOffsetCommit, 2, func(_ kmsg.Request, r kmsg.Response) {
				partitions := &r.(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions
				*partitions = (*partitions)[:lack(len(*partitions))]
			})
			require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(0, 1), txnsession.Unfenced("g")))
			require.Equal(t, 2, responses.Hits())
		}
		require.Equal(t, 6, k.Requests(kmsg.TxnOffsetCommit))
		if k.old {
			responses := k.rewrite(kmsg.AddPartitionsToTxn, 2, func(_ kmsg.Request, r kmsg.Response) {
				partitions := &r.(*kmsg.AddPartitionsToTxnResponse).Topics[0].Partitions
				*partitions = (*partitions)[1:]
			})
			require.NoError(t, s.AddPartitions(k.Ctx(), map[string][]int32{topic: {0, 1}}))
			require.Equal(t, 2, responses.Hits())
			require.Equal(t, 3, k.Requests(kmsg.AddPartitionsToTxn))
		}
		require.NoError(t, s.Commit(k.Ctx()))
	})
}

// A loop's session keeps its transaction if the generation is stale, so that the loop can
// repeat the call or abort. Other sessions, and other rejections, require an abort.
func TestLoopRepeatsOffsetsAfterARebalance(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		reject := func(s *txnsession.Session, code *kerr.Error) error {
			rejected := k.inject(kmsg.TxnOffsetCommit, faultnet.Answer, 1, code.Code)
			err := k.sendOffsets(k.Ctx(), s)
			require.Equal(t, 1, rejected.Hits())
			require.ErrorIs(t, err, code)
			return err
		}
		s := k.ready("loop", txnsession.ForLoop())
		k.Net.Reset()
		for _, code := range []*kerr.Error{kerr.IllegalGeneration, kerr.StaleMemberEpoch} {
			for _, repeat := range []bool{false, true} {
				require.NoError(t, s.Begin(k.Ctx()))
				require.NoError(t, k.writer(s).write(0, fmt.Sprint("repeated: ", repeat)))
				err := reject(s, code)
				require.False(t, txnsession.IsAbortable(err) || txnsession.IsNotCommitted(err), "%v", err)
				require.Equal(t, txnsession.StateInTransaction, s.State())
				require.ErrorIs(t, s.Commit(k.Ctx()), txnsession.ErrState)
				if repeat {
					require.NoError(t, k.sendOffsets(k.Ctx(), s))
					require.NoError(t, s.Commit(k.Ctx()))
				} else {
					require.NoError(t, s.Abort(k.Ctx()))
				}
			}
		}
		require.Equal(t, []string{"repeated: true", "repeated: true"}, k.committed())
		require.NoError(t, s.Begin(k.Ctx()))
		require.Zero(t, k.Requests(kmsg.InitProducerID))

		require.True(t, txnsession.IsAbortable(reject(s, kerr.UnknownMemberID)))
		require.True(t, txnsession.IsAbortable(reject(k.begun("plain"), kerr.IllegalGeneration)))
	})
}

// The log of a group may never accept the offsets. The broker returns
// UNKNOWN_SERVER_ERROR each time then, and SendOffsets says what to do about it.
func TestSendOffsetsThatTheGroupsLogRejects(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		k.inject(kmsg.TxnOffsetCommit, faultnet.Answer, forever, kerr.UnknownServerError.Code)
		err := s.SendOffsets(t.Context(), k.offsets(0), txnsession.Unfenced("billing"))
		require.True(t, txnsession.IsAbortable(err) && txnsession.IsNotCommitted(err), "%v", err)
		require.ErrorIs(t, err, kerr.UnknownServerError)
		require.ErrorContains(t, err, `group "billing"`)
		require.ErrorContains(t, err, "max.message.bytes")
	})
}

// A commit waits for offsets that a participant has begun to send, also in its Flush.
func TestCommitWaitsForOffsets(t *testing.T) {
	for name, enlist := range map[string]func(*txnsession.Session, *rawWriter, func(context.Context) error) error{
		"before": func(_ *txnsession.Session, w *rawWriter, send func(context.Context) error) error {
			return send(w.k.Ctx())
		},
		"in Flush": func(s *txnsession.Session, _ *rawWriter, send func(context.Context) error) error {
			_, err := s.Enlist(&part{flush: send}, txnsession.PhaseWork)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				s, w := k.open("id", "r")
				busy := k.inject(kmsg.TxnOffsetCommit, faultnet.Answer, forever, kerr.CoordinatorLoadInProgress.Code)
				sent := make(chan error, 1)
				require.NoError(t, enlist(s, w, func(ctx context.Context) error {
					go func() {
						if name == "before" {
							sent <- w.txn.SendOffsets(ctx, k.offsets(0), txnsession.Unfenced("g"))
						} else {
							sent <- k.sendOffsets(ctx, s)
						}
					}()
					return busy.WaitHits(ctx, 1)
				}))
				require.Error(t, s.Commit(k.Within(10*time.Second)))
				require.Zero(t, k.Requests(kmsg.EndTxn))
				require.NoError(t, s.Abort(k.Ctx()))
				require.Error(t, <-sent)
			})
		})
	}
}

// Offsets whose sending was interrupted in Flush may be sent again after it: the next Commit
// waits for that.
func TestSendOffsetsAgainAfterAnInterruptedFlush(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		cut := k.inject(kmsg.TxnOffsetCommit, faultnet.CutBefore, forever, 0)
		s, _ := k.open("id", "r")
		_, err := s.Enlist(&part{flush: func(ctx context.Context) error { return k.sendOffsets(ctx, s) }}, txnsession.PhaseWork)
		require.NoError(t, err)
		err = s.Commit(k.until(cut, 1))
		require.True(t, txnsession.NeverSent(err), "%v", err)
		require.Equal(t, []string{"SendOffsets", "Abort", "Heartbeat", "Outcome", "Close"}, allowed(t, err))
		cut.Remove()
		require.NoError(t, k.sendOffsets(k.Ctx(), s))
		require.NoError(t, s.Commit(k.Ctx()))
	})
}

// With the consumer protocol of KIP-848, either a member's previous epoch is still
// accepted, or the offsets are rejected and the transaction can be aborted. A member that
// has left is rejected.
func TestSendOffsetsAfterAMemberEpochBump(t *testing.T) {
	t.Parallel()
	onKafka(t, kafkatest.Latest(), func(t *testing.T, k *kit) {
		k.Needs(kafkatest.KIP848)
		member := func() *kgo.Client {
			return k.kgo(kgo.ConsumerGroup(k.mark+"group"), kgo.ConsumeTopics(k.Topic), kgo.DisableAutoCommit(),
				kgo.ServerSideBalancer(), kgo.HeartbeatInterval(100*time.Millisecond))
		}
		awaitEpochAfter := func(epoch int32, members ...*kgo.Client) {
			require.Eventually(t, func() bool {
				for _, cl := range members {
					cl.PollFetches(k.Within(20 * time.Millisecond))
				}
				return txnsession.GroupOf(members[0]).Generation > epoch
			}, time.Minute, time.Millisecond, "the member's epoch is bumped")
		}
		one := member()
		// The epoch of a new member is bumped again when it gets its partitions.
		k.produceOutside(k.Topic, 0, "input")
		require.NoError(t, one.PollFetches(k.Ctx()).Err())
		s := k.begun("id")
		stale := txnsession.PolledBy(one, nil).Group
		require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(0), stale))
		require.NoError(t, s.Commit(k.Ctx()))

		two := member()
		awaitEpochAfter(stale.Generation, one, two)
		require.NoError(t, s.Begin(k.Ctx()))
		if err := s.SendOffsets(k.Ctx(), k.offsets(0), stale); err != nil {
			require.True(t, txnsession.IsAbortable(err), "%v", err)
			require.NoError(t, s.Abort(k.Ctx()))
			require.NoError(t, s.Begin(k.Ctx()))
		}
		require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(0), txnsession.PolledBy(one, nil).Group))
		require.NoError(t, s.Commit(k.Ctx()))

		left := txnsession.PolledBy(two, nil).Group
		two.Close()
		require.NoError(t, s.Begin(k.Ctx()))
		var err error
		require.Eventually(t, func() bool {
			err = s.SendOffsets(k.Ctx(), k.offsets(0), left)
			return err != nil
		}, time.Minute, 50*time.Millisecond, "a member that has left is rejected")
		require.True(t, txnsession.IsAbortable(err), "%v", err)
	})
}

// commitStreamTask is a snippet of docs/kips.md.
func commitStreamTask(ctx context.Context, session *txnsession.Session, polled txnsession.Polled) error {
	if err := session.SendOffsets(ctx, polled.Offsets, polled.Group); err != nil {
		return err
	}
	return session.Commit(ctx)
}

func TestKIPStreamTaskCommitsItsOffsets(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Write("a")
		opts := append(e.Cluster.Opts(), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit(),
			kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		consumer, err := kgo.NewClient(opts...)
		require.NoError(t, err)
		defer consumer.Close()
		fetches := consumer.PollFetches(e.Within(time.Minute))
		require.NoError(t, fetches.Err())
		polled := txnsession.PolledBy(consumer, fetches)
		session := e.Initialized("task")
		e.Begin(session)

		require.NoError(t, commitStreamTask(t.Context(), session, polled))

		offsets, err := kadm.NewClient(consumer).FetchOffsets(kadm.RequireStable(e.Within(time.Minute)), "billing")
		require.NoError(t, err)
		require.EqualValues(t, 1, offsets["orders"][0].At)
	})
}
