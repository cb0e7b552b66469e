package shareconsumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Corner case 3 of KIP-1289: another owner has the transactional ID.
func TestAcknowledgeAfterFence(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(3)
		owner := k.session(s.TransactionalID())
		require.NoError(k, owner.Initialize(k.Ctx()))
		err := c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...)
		require.True(k, txnsession.IsFenced(err) && txnsession.IsFatal(err), err)
		require.Equal(k, txnsession.StateFatalError, s.State())
		require.NoError(k, s.Close(k.Ctx())) // a session that is done for gives them back when it is closed
		again := k.poll(c, 3)
		require.Equal(k, values(recs), values(again))
		require.NoError(k, owner.Begin(k.Ctx()))
		require.NoError(k, c.AcknowledgeTransactionally(k.Ctx(), owner, shareconsumer.Accept(again...)...))
		require.NoError(k, owner.Commit(k.Ctx()))
	})
}

// Corner case 5 of KIP-1289: markers come twice, also with the opposite outcome. They
// change neither what their transaction has done nor the next transaction.
func TestDuplicateMarkersChangeNothing(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(6)
		id, epoch := s.ProducerID(), s.ProducerEpoch() // of the first
		k.stage(c, s, recs[:3]...)
		require.NoError(k, s.Commit(k.Ctx()))
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs[3:]...)
		for _, commit := range []bool{true, false} {
			k.marker(id, epoch+1, commit)
		}
		k.nothing(c, 300*time.Millisecond)
		require.NoError(k, s.Abort(k.Ctx()))
		require.Equal(k, values(recs[3:]), values(k.poll(c, 3)), "the second transaction's are still there, the first one's are done")
		k.nothing(c, 300*time.Millisecond)
	})
}

// Corner case 7 of KIP-1289: the coordinator times the transaction out.
func TestTransactionTimesOut(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(3, txnsession.TransactionTimeout(time.Minute))
		k.config("share.record.lock.duration.ms", "30000")
		k.stage(c, s, recs...)
		k.emb.Advance(2 * time.Minute)
		err := s.Commit(k.Ctx())
		require.True(k, txnsession.IsNotCommitted(err), err)
		require.NoError(k, s.Abort(k.Ctx()))
		require.NoError(k, c.Close(k.Ctx()))
		require.Equal(k, values(recs), values(k.poll(k.consumer(), 3)))
	})
}

// Corner case 8 of KIP-1289: the request has an old member epoch, or a member that the
// group does not know.
func TestAcknowledgeForWrongMember(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*txnsession.ShareGroupMetadata){
		"stale epoch":    func(g *txnsession.ShareGroupMetadata) { g.MemberEpoch-- },
		"unknown member": func(g *txnsession.ShareGroupMetadata) { g.MemberID = "nobody" },
	} {
		t.Run(name, func(t *testing.T) {
			modes(t, func(k *kit) {
				c, s, recs := k.begun(3)
				group := c.GroupMetadata()
				change(&group)
				err := s.AddShareAcks(k.Ctx(), group, rangesOf(recs))
				require.Error(k, err)
				k.abortable(c, s, recs, err)
			})
		})
	}
}

// Another member joins, and the coordinator bumps this member's epoch. A leader rejects the
// old epoch while the heartbeat response with the new one is in flight. The acknowledgement
// waits for that response.
func TestStaleMemberEpoch(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(3, txnsession.OwnConnection()) // not behind the response that is held
		before := c.GroupMetadata()
		other := k.consumer()
		k.idle(other, 2*shortly)
		require.Eventually(k, func() bool { return k.memberEpoch(other.GroupMetadata().MemberID) > 0 }, 30*time.Second, 5*time.Millisecond, "it has joined")
		held := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.ShareGroupHeartbeat), Node: faultnet.Any, Action: faultnet.Delay,
			Match: decoded(func(r *kmsg.ShareGroupHeartbeatRequest) bool { return r.MemberID == before.MemberID }),
		})
		c.Subscribe(k.Topic)
		require.NoError(k, held.WaitHits(k.Ctx(), 1))
		require.Eventually(k, func() bool { return k.memberEpoch(before.MemberID) > before.MemberEpoch }, 30*time.Second, 5*time.Millisecond, "the coordinator has bumped the epoch")
		done := make(chan error, 1)
		go func() { done <- c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...) }()
		require.NoError(k, k.Net.Wait(k.Ctx(), func(log []faultnet.Request) bool {
			for _, r := range log {
				if r.Key == int16(stageKey) && r.Responded {
					return true
				}
			}
			return false
		}))
		require.Equal(k, before.MemberEpoch, c.GroupMetadata().MemberEpoch)
		held.Remove()
		require.NoError(k, <-done)
		require.Greater(k, c.GroupMetadata().MemberEpoch, before.MemberEpoch)
		require.Equal(k, 2, k.Net.Requests(int16(stageKey)))
		require.NoError(k, s.Commit(k.Ctx()))
	})
}

// A leader rejects every member epoch. The acknowledgement fails after two heartbeats.
func TestStaleMemberEpochStays(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(3)
		stale := k.Net.Inject(faultnet.Fault{
			Key: int16(stageKey), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.StaleMemberEpoch.Code, Times: faultnet.Forever,
		})
		k.Net.RegisterRequest(func() kmsg.Request { return wire.NewTxnShareAcknowledgeRequest() })
		beats := k.Requests(kmsg.ShareGroupHeartbeat)
		err := c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...)
		require.ErrorIs(k, err, kerr.StaleMemberEpoch)
		require.True(k, txnsession.IsAbortable(err), err)
		require.Equal(k, 1, stale.Hits())
		require.LessOrEqual(k, k.Requests(kmsg.ShareGroupHeartbeat)-beats, 3, "heartbeats sent for a new epoch")
		stale.Remove()
		k.abortable(c, s, recs, err)
	})
}

// Corner case 11 of KIP-1289: one leader stages its records and another fails. After the
// abort, all of them are delivered again.
func TestOneOfSeveralLeadersRejects(t *testing.T) {
	embedded(t, func(k *kit) {
		for p := range int32(partitions) {
			require.NoError(k, k.emb.MoveLeader(k.Topic, p, p))
		}
		c, s, recs := k.begun(9)
		rejected := k.emb.Inject(txntest.Fault{Key: wire.TxnShareAcknowledgeKey, Node: 1, Action: txntest.Answer, Code: kerr.InvalidRecordState.Code})
		err := c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...)
		require.ErrorIs(k, err, kerr.InvalidRecordState)
		require.Equal(k, 1, rejected.Hits())
		k.abortable(c, s, recs, err)
	}, txntest.NumBrokers(3))
}

// Corner case 13 of KIP-1289: the markers of an abort are late. The records can be in the
// next transaction.
func TestAbortWithLateMarkers(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.staged(3)
		resume := k.emb.StallMarkers()
		require.NoError(k, s.Abort(k.Ctx()))
		again := k.poll(c, 3)
		require.Equal(k, values(recs), values(again))
		resume()
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, again...)
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothing(c, 300*time.Millisecond)
	})
}

// Corner case 14 of KIP-1289: an acknowledgement of the old owner arrives when the new
// owner has staged the records. It is rejected and changes nothing.
func TestLateAcknowledgementOfFencedOwner(t *testing.T) {
	eachMode(t, func(k *kit, _ txntest.LockMode) {
		k.apart("id-" + k.group)
		c, s, recs := k.begun(3)
		held := k.Net.Inject(faultnet.Fault{Key: wire.TxnShareAcknowledgeKey, Node: faultnet.Any, Action: faultnet.DelayRequest})
		ctx, cancel := context.WithCancel(k.Ctx())
		go func() {
			_ = held.WaitHits(ctx, 1)
			cancel()
		}()
		require.ErrorIs(k, c.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(recs...)...), context.Canceled)

		owner := k.session(s.TransactionalID(), txnsession.OwnConnection()) // not behind what is held
		require.NoError(k, owner.Begin(k.Ctx()))
		require.True(k, txnsession.NeverSent(s.Commit(k.Ctx())))
		err := s.Abort(k.Ctx())
		require.True(k, txnsession.IsFenced(err), err)
		require.NoError(k, s.Close(k.Ctx()))
		again := k.poll(c, 3)
		require.Equal(k, values(recs), values(again))
		require.NoError(k, c.AcknowledgeTransactionally(k.Ctx(), owner, shareconsumer.Accept(again...)...))
		held.Release() // and there it arrives
		require.NoError(k, owner.Commit(k.Ctx()))
		k.nothing(c, 300*time.Millisecond)
	}, txntest.NumBrokers(3))
}

// AcknowledgeTransactionally is canceled before the response arrives. Commit fails until the
// call is retried.
func TestInterruptedAcknowledgementBlocksCommit(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(3)
		held := k.Net.Inject(faultnet.Fault{Key: wire.TxnShareAcknowledgeKey, Node: faultnet.Any, Action: faultnet.Delay})
		ctx, cancel := context.WithCancel(k.Ctx())
		go func() {
			_ = held.WaitApplied(ctx)
			cancel()
		}()
		err := c.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(recs...)...)
		require.ErrorIs(k, err, context.Canceled)
		require.Equal(k, txnsession.StateInTransaction, s.State())
		require.Equal(k, []string{"AddPartitions", "SendOffsets", "AddShareAcks", "Abort", "Heartbeat", "Outcome", "Close"}, allowed(k, err))
		err = s.Commit(k.Ctx())
		require.True(k, txnsession.NeverSent(err), err)
		held.Remove()
		k.stage(c, s, recs...)
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothing(c, 300*time.Millisecond)
	})
}

// Commit is called during an AcknowledgeTransactionally, and waits for it.
func TestCommitWaitsForAcknowledgements(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(2)
		held := k.Net.Inject(faultnet.Fault{Key: wire.TxnShareAcknowledgeKey, Node: faultnet.Any, Action: faultnet.Delay})
		acked := make(chan error, 1)
		go func() { acked <- c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...) }()
		require.NoError(k, held.WaitHits(k.Ctx(), 1))
		committed := k.beside(s)
		held.Release()
		require.NoError(k, <-acked)
		require.NoError(k, <-committed)
		k.nothingLeft(c)
	})
}

// AcknowledgeTransactionally is canceled before it knows whether the cluster supports it. A
// later or concurrent Commit fails.
func TestInterruptedAcknowledgementWithoutRequest(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"after", "beside"} {
		t.Run(when, func(t *testing.T) {
			modes(t, func(k *kit) {
				c, s, recs := k.begun(2)
				delayed := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.ApiVersions), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay})
				ctx, cancel := context.WithCancel(k.Ctx())
				acked := make(chan error, 1)
				go func() { acked <- c.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(recs...)...) }()
				require.NoError(k, delayed.WaitHits(k.Ctx(), 1))
				var committed <-chan error
				if when == "beside" {
					committed = k.beside(s)
				}
				cancel()
				err := <-acked
				require.ErrorIs(k, err, context.Canceled)
				require.True(k, txnsession.NeverSent(err), err)
				require.NotContains(k, allowed(k, err), "Commit")
				if when == "after" {
					committed = k.beside(s)
				}
				err = <-committed
				require.ErrorIs(k, err, txnsession.ErrState)
				require.True(k, txnsession.NeverSent(err), err)
				require.Contains(k, allowed(k, err), "AddShareAcks")

				delayed.Remove()
				k.stage(c, s, recs...)
				require.NoError(k, s.Commit(k.Ctx()))
				k.nothingLeft(c)
			})
		})
	}
}

// The topic of many acknowledgements was deleted. The session looks it up once in each
// attempt, not once for each range of offsets.
func TestAcknowledgeDeletedTopic(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, recs := k.begun(200)
		acks := shareconsumer.Accept(recs...)
		for i := range acks {
			if i%2 == 0 {
				acks[i].Status = kgo.AckReject // a range for each record
			}
		}
		k.Net.Inject(faultnet.Fault{Key: wire.TxnShareAcknowledgeKey, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: kerr.UnknownTopicID.Code})
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Metadata), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite, Edit: func(_ kmsg.Request, r kmsg.Response) {
			for i := range r.(*kmsg.MetadataResponse).Topics {
				r.(*kmsg.MetadataResponse).Topics[i].ErrorCode = kerr.UnknownTopicOrPartition.Code
			}
		}})
		before := k.Requests(kmsg.Metadata)
		err := c.AcknowledgeTransactionally(k.Ctx(), s, acks...)
		require.True(k, txnsession.IsAbortable(err), err)
		require.Less(k, k.Requests(kmsg.Metadata)-before, 100)
		k.Net.Reset()
		require.NoError(k, s.Abort(k.Ctx()))
	})
}
