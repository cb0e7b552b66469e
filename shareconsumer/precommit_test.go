package shareconsumer_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The locks of staged records expire. The commit is rejected, and no EndTxn is sent.
func TestPreCommitCheckAfterExpiry(t *testing.T) {
	follower(t, func(k *kit) {
		c, s, recs := k.begun(2, txnsession.TransactionTimeout(10*time.Minute))
		k.stage(c, s, recs[0])
		until := recs[0].AcquisitionDeadline()
		k.emb.Advance(40 * time.Second)
		require.Equal(k, until.Add(-40*time.Second), recs[0].AcquisitionDeadline(), "by the clock of the application")
		require.ErrorIs(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs[1])...), shareconsumer.ErrLockExpired)
		k.notCommitted(s, shareconsumer.ErrLockExpired)
	})
}

// A Commit is interrupted before it has sent anything. The lock expires, and Commit is
// called again. It looks again.
func TestPreCommitCheckOfTheSecondCommit(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, _ := k.staged(1, txnsession.TransactionTimeout(10*time.Minute))
		ended, cancel := context.WithCancel(k.Ctx())
		cancel()
		require.True(k, txnsession.NeverSent(s.Commit(ended)))
		k.emb.Advance(time.Minute)
		require.EqualValues(k, 2, k.poll(c, 1)[0].DeliveryCount())
		k.notCommitted(s, shareconsumer.ErrLockExpired)
	})
}

// The coordinator cannot be reached until the lock has expired. The waiting Commit must
// not send its EndTxn then.
func TestPreCommitCheckWhenTheCoordinatorIsBack(t *testing.T) {
	embedded(t, func(k *kit) {
		k.nc = k.Client(netclient.CoordinatorLanes(1))
		leader, third := k.apart("id-" + k.group)
		other := "other"
		for k.coordinator(other) != 3-leader-third {
			other += "-"
		}
		k.config("share.record.lock.duration.ms", "4000")
		beside := k.session(other) // on the same connection
		p, err := producer.New(beside, kgo.DefaultProduceTopic(k.newTopic()))
		require.NoError(k, err)
		require.NoError(k, beside.Begin(k.Ctx()))
		require.NoError(k, p.ProduceSync(k.Ctx(), kgo.StringRecord("beside")).FirstErr())
		c, s, recs := k.staged(1)
		addr, ok := k.Net.Addr(3 - leader - third)
		require.True(k, ok)
		k.Net.Down(addr)
		require.Error(k, beside.Commit(k.Within(300*time.Millisecond)), "the connection is known to be gone")
		done := make(chan error, 1)
		go func() { done <- s.Commit(k.Ctx()) }()
		require.Equal(k, recs[0].Value, k.poll(c, 1)[0].Value, "it is redelivered")
		require.Equal(k, txnsession.StateInTransaction, s.State(), "no EndTxn was written")
		k.Net.Up(addr)
		require.ErrorIs(k, <-done, shareconsumer.ErrLockExpired)
		require.Zero(k, k.Requests(kmsg.EndTxn))
	}, txntest.NumBrokers(3))
}

// The consumer's netclient is closed, and the share sessions are lost with it. The commit
// of their records is rejected.
func TestCommitAfterNetclientIsClosed(t *testing.T) {
	embedded(t, func(k *kit) {
		k.produce(3)
		nc := k.Client()
		c, err := shareconsumer.New(nc, k.group, shareconsumer.Topics(k.Topic))
		require.NoError(k, err)
		s, recs := k.session("id-"+k.group), k.poll(c, 3)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs...)
		require.NoError(k, c.Close(k.Ctx()))
		nc.Close()
		k.notCommitted(s, shareconsumer.ErrNotHeld)
		require.Equal(k, values(recs), values(k.poll(k.consumer(), 3)))
	})
}

// The leader has lost the share session, and the idle consumer has not noticed. The
// pre-commit check queries the leader and fails the commit.
func TestPreCommitCheckAfterASilentLoss(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		code   *kerr.Error
		closed bool
	}{{kerr.ShareSessionNotFound, false}, {kerr.ShareSessionNotFound, true}, {kerr.InvalidShareSessionEpoch, false}} {
		t.Run(fmt.Sprintf("%s, closed %t", tc.code.Message, tc.closed), func(t *testing.T) {
			eachMode(t, func(k *kit, mode txntest.LockMode) {
				k.follow()
				c, s, _ := k.staged(1)
				if tc.closed {
					require.NoError(k, c.Close(k.Ctx()))
				}
				k.emb.Advance(time.Second)
				before := k.Requests(kmsg.ShareAcknowledge)
				lost := k.inject(kmsg.ShareAcknowledge, faultnet.Answer, 1, tc.code.Code)
				err := s.Commit(k.Ctx())
				require.Equal(k, before+1, k.Requests(kmsg.ShareAcknowledge))
				require.Equal(k, 1, lost.Hits())
				if mode == txntest.LocksHeld { // whatever becomes of the session
					require.NoError(k, err)
					return
				}
				require.ErrorIs(k, err, shareconsumer.ErrNotHeld)
				require.True(k, txnsession.IsAbortable(err) && txnsession.IsNotCommitted(err), err)
				require.Zero(k, k.Requests(kmsg.EndTxn))
				require.NoError(k, s.Abort(k.Ctx()))
			})
		})
	}
}

// A commit right after the acknowledgements needs no request to the leader. A later one
// needs one.
func TestPreCommitCheckQueriesOnce(t *testing.T) {
	follower(t, func(k *kit) {
		c, s, recs := k.begun(2)
		for _, r := range recs {
			k.stage(c, s, r)
		}
		k.emb.Advance(time.Second)
		before := k.Requests(kmsg.ShareAcknowledge)
		require.NoError(k, s.Commit(k.Ctx()))
		require.Equal(k, before+1, k.Requests(kmsg.ShareAcknowledge))
	})
}

// A leader temporarily fails the pre-commit check's requests. The consumer backs off between
// them.
func TestPreCommitCheckBacksOff(t *testing.T) {
	follower(t, func(k *kit) {
		_, s, _ := k.staged(1)
		k.emb.Advance(time.Second)
		rejected := k.inject(kmsg.ShareAcknowledge, faultnet.Answer, faultnet.Forever, kerr.CoordinatorLoadInProgress.Code)
		require.ErrorIs(k, s.Commit(k.Ctx()), shareconsumer.ErrNotHeld)
		require.Positive(k, rejected.Hits())
		require.Less(k, rejected.Hits(), 100)
	})
}

// The cluster keeps staged records until their transaction ends. Then expired locks,
// moved leaders and lost share sessions stop no commit.
func TestCommitWithHeldLocks(t *testing.T) {
	t.Parallel()
	for name, trouble := range map[string]func(*kit, *shareconsumer.Consumer){
		"lock over": func(k *kit, _ *shareconsumer.Consumer) { k.emb.Advance(2 * time.Minute) },
		"leader moved": func(k *kit, c *shareconsumer.Consumer) {
			k.lead(1)
			k.produce(3)
			c.MarkAcks(kgo.AckAccept, k.poll(c, 3)...)
			k.flush(c)
		},
		"session lost": func(k *kit, c *shareconsumer.Consumer) {
			cut := k.inject(kmsg.ShareFetch, faultnet.CutBefore, 1, 0)
			k.idle(c, 300*time.Millisecond)
			require.Equal(k, 1, cut.Hits())
		},
	} {
		t.Run(name, func(t *testing.T) {
			follower(t, func(k *kit) {
				k.lead(0)
				c, s, _ := k.staged(3, txnsession.TransactionTimeout(10*time.Minute))
				trouble(k, c)
				require.NoError(k, s.Commit(k.Ctx()))
				k.nothing(c, 300*time.Millisecond)
				require.NoError(k, c.Close(k.Ctx()))
				k.nothing(k.consumer(), 300*time.Millisecond)
			}, txntest.NumBrokers(3), txntest.KIP1289(txntest.LocksHeld))
		})
	}
}

// The cluster keeps staged records, but their leader is dead. The commit is rejected.
func TestHeldLocksOfADeadNode(t *testing.T) {
	follower(t, func(k *kit) {
		leader, _ := k.apart("id-" + k.group)
		_, s, _ := k.staged(3, txnsession.TransactionTimeout(10*time.Minute))
		require.NoError(k, k.emb.KillNode(leader))
		k.emb.Advance(time.Minute)
		k.notCommitted(s, shareconsumer.ErrLockExpired)
	}, txntest.NumBrokers(3), txntest.KIP1289(txntest.LocksHeld))
}
