package txntest_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/txntest"
)

func TestStagedAcksFollowTheOutcome(t *testing.T) {
	t.Parallel()
	for _, txnVersion := range []int16{0, 1, 2} {
		for _, commit := range []bool{true, false} {
			t.Run(fmt.Sprintf("transaction.version %d, commit %t", txnVersion, commit), func(t *testing.T) {
				bothModes(t, func(t *testing.T, mode txntest.LockMode) {
					s := newScene(t, txntest.KIP1289(mode), txntest.TransactionVersion(txnVersion))
					if txnVersion < 2 {
						s.v = 4
					}
					s.a.mustStage(s.r, s.o, one(0, accept), one(1, reject))
					require.Equal(t, "0: [0]", codes(s.a.stage(s.r, s.o, s.a.acksOf(1, one(0, accept)))), "in several requests")
					s.end(commit)
					if !commit {
						s.nothingStaged() // immediately, and the member still holds the records
						return
					}
					require.Zero(t, s.a.ack(one(2, release)))
					require.Equal(t, []got{{0, 2, 2, 2}}, s.b.fetch(), "the others are not delivered again")
					s.c.Advance(locks)
					require.Equal(t, []got{{0, 2, 2, 3}}, s.b.fetch())
				})
			})
		}
	}
}

func TestStagingIsIdempotent(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	for range 3 {
		s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept, reject, accept}})
	}
	require.Equal(t, partitionErrors(kerr.InvalidRecordState), codes(s.a.stage(s.r, s.o, acks(s.a, one(0, reject)))), "the type cannot be changed")
	require.Equal(t, partitionErrors(kerr.InvalidRecordState), codes(s.b.stage(s.r, s.o, acks(s.b, one(0, accept)))), "nor who acknowledges")
	other := rawOn(t, s.c.Opts(), 0, "other", "out")
	require.Equal(t, partitionErrors(kerr.InvalidRecordState), codes(s.a.stage(other, other.init(), acks(s.a, one(0, accept)))), "nor the transaction")
	s.end(true)
	require.Equal(t, partitionErrors(kerr.InvalidRecordState), codes(s.a.stage(s.r, s.o, acks(s.a, one(0, accept)))), "done is done")
}

func TestTwoTransactionsStageInOneGroup(t *testing.T) {
	t.Parallel()
	bothModes(t, func(t *testing.T, mode txntest.LockMode) {
		s := newScene(t, txntest.KIP1289(mode))
		other := rawOn(t, s.c.Opts(), 0, "other", "out")
		theirs := other.init()
		s.a.mustStage(s.r, s.o, one(0, accept))
		s.a.mustStage(other, theirs, one(1, accept))
		s.end(false)
		require.False(t, s.isStaged(0))
		require.True(t, s.isStaged(1))
		s.a.mustStage(s.r, s.o, one(0, accept))
		code, _ := other.endTxnUntilDone(theirs, true, 5)
		require.Zero(t, code)
		require.True(t, s.isStaged(0))
		s.end(true)
		require.Zero(t, s.a.ack(one(2, release)))
		require.Equal(t, []got{{0, 2, 2, 2}}, s.b.fetch())
	})
}

func TestStagingNothing(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	require.Equal(t, "0: []", codes(s.a.stage(s.r, s.o)))
	s.nothingStaged()
}

func TestStagedRecordRejectsPlainAcks(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	s.a.mustStage(s.r, s.o, one(0, accept))
	for typ := gap; typ <= renew; typ++ {
		require.Equal(t, kerr.InvalidRecordState.Code, s.a.ack(one(0, typ)))
	}
	require.Zero(t, s.a.ack(one(1, accept)), "the other records are free")
}

func TestStagingIsDescribed(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	s.a.mustStage(s.r, s.o, one(0, accept))
	state := s.r.describe()
	require.Equal(t, "Ongoing", state.State)
	require.Len(t, state.Topics, 1)
	require.Equal(t, "__share_group_state", state.Topics[0].Topic)
	require.Equal(t, []int32{txntest.ShareStatePartition("g")}, state.Topics[0].Partitions)
	s.end(true)
	state = s.r.describe()
	require.Equal(t, "CompleteCommit", state.State)
	require.Empty(t, state.Topics)
}

// Groups are hashed as in Java.
func TestShareStatePartition(t *testing.T) {
	t.Parallel()
	for group, hash := range map[string]int32{
		"":                   0,
		"g":                  103,
		"abc":                96354,
		"share-group":        -1035553007,
		"polygenelubricants": -1 << 31,
		"\U0001F600":         1772899,
	} {
		want := int32(0)
		if hash != -1<<31 {
			want = max(hash, -hash) % 50
		}
		require.Equal(t, want, txntest.ShareStatePartition(group), "%q", group)
	}
}

func TestMemberDisconnectsWhileAcksAreStaged(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		end  func(*scene)
	}{
		{"the connection drops", func(s *scene) { s.a.cl.Close() }},
		{"the session ends", func(s *scene) { require.Zero(s.t, s.a.tryAck(-1, false).ErrorCode) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Run("LocksExpire", func(t *testing.T) {
				s := newScene(t)
				s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
				tt.end(s)
				require.Len(t, split(s.b.await()), 4)
				s.end(true)
				require.Zero(t, s.b.ack(ack{0, 2, []int8{release}}))
			})
			for _, commit := range []bool{true, false} {
				t.Run(fmt.Sprintf("LocksHeld, commit %t", commit), func(t *testing.T) {
					s := newScene(t, txntest.KIP1289(txntest.LocksHeld))
					s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
					tt.end(s)
					require.Equal(t, []got{{1, 0, 0, 2}}, s.b.await())
					s.b.fetchesNothing()
					s.end(commit)
					if commit {
						s.c.Advance(locks)
						require.Equal(t, []got{{1, 0, 0, 3}}, s.b.fetch())
						return
					}
					require.Equal(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}, {0, 2, 2, 2}}, split(s.b.fetch()))
				})
			}
		})
	}
	t.Run("the member leaves", func(t *testing.T) {
		bothModes(t, func(t *testing.T, mode txntest.LockMode) {
			s := newScene(t, txntest.KIP1289(mode))
			s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
			require.Zero(t, s.a.heartbeat(-1).ErrorCode)
			s.b.fetchesNothing()
			s.end(true)
			s.c.Advance(locks)
			require.Equal(t, []got{{1, 0, 0, 2}}, s.b.fetch())
		})
	})
}

func TestRecoveredTransactionDecidesItsStagedAcks(t *testing.T) {
	t.Parallel()
	for _, commit := range []bool{true, false} {
		t.Run(fmt.Sprintf("commit %t", commit), func(t *testing.T) {
			s := newScene(t, txntest.KIP939(), txntest.KIP1289(txntest.LocksHeld))
			s.a.mustStage(s.r, s.o, one(0, accept))
			s.r.edit = func(req *wire.InitProducerIDRequest) { req.KeepPreparedTxn = true }
			old := s.o
			s.o = s.r.init()
			require.Equal(t, topLevelError(kerr.ProducerFenced), codes(s.a.stage(s.r, old, acks(s.a, one(1, accept)))))
			require.True(t, s.isStaged(0))
			s.end(commit)
			if commit {
				require.Zero(t, s.a.ack(one(0, accept)), "below the start offset")
				require.Zero(t, s.a.ack(ack{1, 2, []int8{release}}))
				require.Equal(t, []got{{0, 1, 1, 2}, {0, 2, 2, 2}}, split(s.b.fetch()))
				return
			}
			s.nothingStaged()
		})
	}
}

func (s *scene) add(o owner, node int, edit func(*wire.AddShareAcksToTxnRequest)) int16 {
	s.t.Helper()
	req := wire.NewAddShareAcksToTxnRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.GroupID = "id", o.id, o.epoch, "g"
	req.Topics = []wire.AddShareAcksToTxnRequestTopic{{TopicID: s.a.id, Partitions: []int32{0, 1}}}
	if edit != nil {
		edit(req)
	}
	resp, err := s.a.cl.Broker(node).Request(s.a.ctx(), req)
	require.NoError(s.t, err)
	return resp.(*wire.AddShareAcksToTxnResponse).ErrorCode
}

// As in KIP-1310.
func TestClientRegistersTheGroup(t *testing.T) {
	t.Parallel()
	s := newScene(t, txntest.NumBrokers(2))
	require.Equal(t, kerr.NotCoordinator.Code, s.add(s.o, 1, nil))
	require.Equal(t, kerr.UnknownTopicID.Code, s.add(s.o, 0, func(req *wire.AddShareAcksToTxnRequest) { req.Topics[0].TopicID[0]++ }))
	require.Equal(t, kerr.ProducerFenced.Code, s.add(s.o.plus(-1), 0, nil))
	require.Equal(t, kerr.InvalidProducerIDMapping.Code, s.add(owner{s.o.id + 1, 0}, 0, nil))
	require.Empty(t, s.registered())
	s.c.RefuseRegistrations(kerr.CoordinatorNotAvailable.Code, 1)
	require.Zero(t, s.add(s.o, 0, nil), "a client's own registration is not the node's")
	require.Equal(t, []string{"__share_group_state"}, s.registered())
	require.Equal(t, topLevelError(kerr.CoordinatorNotAvailable), codes(s.a.stage(s.r, s.o, acks(s.a, one(0, accept)))))
	require.Equal(t, topLevelError(kerr.NotCoordinator), codes(s.a.stage(s.r, s.o, acks(s.a, one(0, accept)))), "moved by newScene")
	s.nothingStaged()
	s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
	s.end(true)
	s.c.Advance(locks)
	require.Equal(t, []got{{1, 0, 0, 2}}, s.b.fetch())
}

func TestStagingNeedsACLs(t *testing.T) {
	t.Parallel()
	acl := func(res kmsg.ACLResourceType, name string, op kmsg.ACLOperation) kfake.ACL {
		return kfake.ACL{Resource: res, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op, Allow: true}
	}
	var (
		id    = acl(kmsg.ACLResourceTypeTransactionalId, "id", kmsg.ACLOperationWrite)
		group = acl(kmsg.ACLResourceTypeGroup, "g", kmsg.ACLOperationRead)
		topic = acl(kmsg.ACLResourceTypeTopic, "t", kmsg.ACLOperationRead)
	)
	for _, tt := range []struct {
		name  string
		acls  []kfake.ACL
		stage string
		add   int16
	}{
		{"none", nil, topLevelError(kerr.TransactionalIDAuthorizationFailed), kerr.TransactionalIDAuthorizationFailed.Code},
		{"no WRITE on the ID", []kfake.ACL{group, topic}, topLevelError(kerr.TransactionalIDAuthorizationFailed), kerr.TransactionalIDAuthorizationFailed.Code},
		{"no READ on the group", []kfake.ACL{id, topic}, topLevelError(kerr.GroupAuthorizationFailed), kerr.GroupAuthorizationFailed.Code},
		{"no READ on the topic", []kfake.ACL{id, group}, partitionErrors(kerr.TopicAuthorizationFailed), kerr.TopicAuthorizationFailed.Code},
		{"all", []kfake.ACL{id, group, topic}, "0: [0]", 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScene(t, txntest.Superuser("PLAIN", "admin", "secret"),
				txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", "u", "p", tt.acls...)))
			u := *s.a
			u.opts = userOpts(s.c, plain.Auth{User: "u", Pass: "p"}.AsMechanism())
			u.connect()
			require.Equal(t, tt.stage, codes(u.stage(s.r, s.o, acks(&u, one(0, accept)))))
			require.Equal(t, tt.stage == "0: [0]", s.isStaged(0))
			s.a.cl = u.cl
			require.Equal(t, tt.add, s.add(s.o, 0, nil))
		})
	}
}

func TestPlainAcksNeedACLs(t *testing.T) {
	t.Parallel()
	s := newScene(t, txntest.Superuser("PLAIN", "admin", "secret"),
		txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", "u", "p")))
	u := *s.a
	u.opts = userOpts(s.c, plain.Auth{User: "u", Pass: "p"}.AsMechanism())
	u.connect()
	for _, epoch := range []int32{0, 1, -1} {
		require.Equal(t, kerr.GroupAuthorizationFailed.Code, u.tryFetch(epoch, nil).ErrorCode)
		require.Equal(t, kerr.GroupAuthorizationFailed.Code, u.tryAck(epoch, false, acks(&u, one(0, accept))).ErrorCode)
	}
	require.Equal(t, kerr.GroupAuthorizationFailed.Code, u.tryAck(u.next, false, acks(&u, one(0, accept))).ErrorCode)
	s.nothingStaged()
}
