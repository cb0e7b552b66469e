package txntest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// The corner cases of KIP-1289, by its numbers; its list has no number 4.

// Corner case 1.
func TestBrokerCrashesWhileAcksAreStaged(t *testing.T) {
	t.Parallel()
	bothModes(t, func(t *testing.T, mode txntest.LockMode) {
		s := newScene(t, txntest.KIP1289(mode))
		s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
		require.NoError(t, s.c.RestartNode(0))
		s.b.reconnect()
		s.b.next = 0
		require.ElementsMatch(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}, {0, 2, 2, 2}, {1, 0, 0, 2}}, split(s.b.fetch()),
			"what was pending was in memory only")
		s.r = rawOn(t, s.c.Opts(), 0, "id", "out")
		s.end(true) // the coordinator does not know
		require.Zero(t, s.b.ack(ack{0, 2, []int8{accept}}), "a marker does not take them from their new owner")
	})
}

// Corner case 2.
func TestRegistrationIsRejected(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name   string
		reject func(*testing.T, *scene)
		want   *kerr.Error
	}{
		{"COORDINATOR_NOT_AVAILABLE", func(_ *testing.T, s *scene) {
			s.c.RefuseRegistrations(kerr.CoordinatorNotAvailable.Code, 1)
		}, kerr.CoordinatorNotAvailable},
		{"NOT_COORDINATOR", func(_ *testing.T, s *scene) {
			s.c.RefuseRegistrations(kerr.NotCoordinator.Code, 1)
		}, kerr.NotCoordinator},
		{"the coordinator moved", func(t *testing.T, s *scene) {
			t.Helper()
			require.NoError(t, s.c.MoveCoordinator("id", 0))
		}, kerr.NotCoordinator},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScene(t)
			tt.reject(t, s)
			require.Equal(t, topLevelError(tt.want), codes(s.a.stage(s.r, s.o, acks(s.a, one(0, accept)))))
			s.nothingStaged()
			require.Empty(t, s.registered())
			s.a.mustStage(s.r, s.o, one(0, accept))
			require.Equal(t, []string{"__share_group_state"}, s.registered())
		})
	}
}

// Corner case 3.
func TestProducerIsFencedWhileStaging(t *testing.T) {
	t.Parallel()
	bothModes(t, func(t *testing.T, mode txntest.LockMode) {
		s := newScene(t, txntest.KIP1289(mode))
		other := rawOn(t, s.c.Opts(), 0, "id", "out").init()
		require.Equal(t, topLevelError(kerr.ProducerFenced), codes(s.a.stage(s.r, s.o, acks(s.a, one(0, accept)))))
		s.nothingStaged()
		require.Empty(t, s.registered())

		// Markers for other identities do not affect staged records.
		s.a.mustStage(s.r, other, one(0, accept))
		for _, ran := range []owner{s.o, other.plus(1), {other.id + 1, other.epoch}} {
			require.Zero(t, s.marker(ran, true))
			require.Zero(t, s.marker(ran, false))
			require.True(t, s.isStaged(0))
		}
	})
}

// Corner case 5.
func TestMarkersAreWrittenTwice(t *testing.T) {
	t.Parallel()
	for _, txnVersion := range []int16{0, 2} {
		for _, commit := range []bool{true, false} {
			t.Run(map[int16]string{0: "TV0", 2: "TV2"}[txnVersion]+map[bool]string{true: ", commit", false: ", abort"}[commit], func(t *testing.T) {
				s := newScene(t, txntest.TransactionVersion(txnVersion))
				if txnVersion == 0 {
					s.v = 4
				}
				ran := s.o
				s.a.mustStage(s.r, s.o, one(0, accept))
				require.Zero(t, s.marker(ran, commit))
				require.Zero(t, s.marker(ran, commit))
				require.Zero(t, s.marker(ran, !commit), "nor does the opposite change it")
				if commit {
					require.Zero(t, s.a.ack(one(0, accept)), "below the start offset")
					require.Equal(t, []got(nil), s.b.fetch())
				} else {
					require.False(t, s.isStaged(0), "it is its member's again")
					s.nothingStaged()
				}
				code, _ := s.r.endTxnUntilDone(ran, commit, s.v)
				require.Zero(t, code)
				code, _ = s.r.endTxnUntilDone(ran, commit, s.v)
				require.Zero(t, code, "the end is idempotent")
				if !commit {
					s.nothingStaged()
				}
			})
		}
	}
}

// Corner case 6.
func TestLockExpiresWhileAcksAreStaged(t *testing.T) {
	t.Parallel()
	setup := func(t *testing.T, mode txntest.LockMode) *scene {
		t.Helper()
		s := newScene(t, txntest.KIP1289(mode))
		s.r.timeout = 10 * time.Minute
		s.o = s.r.init(s.o)
		s.a.mustStage(s.r, s.o, one(0, accept), one(1, reject))
		s.c.Advance(locks)
		return s
	}
	t.Run("LocksExpire", func(t *testing.T) {
		s := setup(t, txntest.LocksExpire)
		require.ElementsMatch(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}, {0, 2, 2, 2}, {1, 0, 0, 2}}, split(s.b.fetch()))
		s.end(true)
		require.Zero(t, s.b.ack(ack{0, 2, []int8{release}}), "the late marker has not touched them")
		require.Equal(t, []got{{0, 0, 0, 3}, {0, 1, 1, 3}, {0, 2, 2, 3}}, split(s.b.fetch()))
	})
	t.Run("LocksHeld, commit", func(t *testing.T) {
		s := setup(t, txntest.LocksHeld)
		require.ElementsMatch(t, []got{{0, 2, 2, 2}, {1, 0, 0, 2}}, split(s.b.fetch()), "not those that are pending")
		s.c.Advance(locks)
		require.ElementsMatch(t, []got{{0, 2, 2, 3}, {1, 0, 0, 3}}, split(s.b.fetch()))
		s.end(true)
		require.Zero(t, s.b.ack(ack{2, 2, []int8{release}}))
		require.Equal(t, []got{{0, 2, 2, 4}}, split(s.b.fetch()), "the others are not delivered again")
	})
	t.Run("LocksHeld, abort", func(t *testing.T) {
		s := setup(t, txntest.LocksHeld)
		s.end(false)
		require.ElementsMatch(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}, {0, 2, 2, 2}, {1, 0, 0, 2}}, split(s.b.fetch()))
	})
}

// Corner case 7.
func TestTransactionTimesOutWhileAcksAreStaged(t *testing.T) {
	t.Parallel()
	bothModes(t, func(t *testing.T, mode txntest.LockMode) {
		s := newScene(t, txntest.KIP1289(mode))
		s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
		s.c.Advance(s.r.timeout)
		s.nothingStaged() // its member's again
		code, _ := s.r.endTxnUntilDone(s.o, true, 5)
		require.Equal(t, kerr.InvalidTxnState.Code, code)
		s.c.Advance(locks)
		require.Len(t, split(s.b.fetch()), 4, "and the group's when the locks run out")
	})
	t.Run("the member has left", func(t *testing.T) {
		s := newScene(t, txntest.KIP1289(txntest.LocksHeld))
		s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
		s.a.cl.Close()
		require.Equal(t, []got{{1, 0, 0, 2}}, s.b.await())
		s.b.fetchesNothing()
		s.c.Advance(s.r.timeout)
		require.Equal(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}, {0, 2, 2, 2}}, split(s.b.fetch()), "redelivered immediately")
	})
}

// Corner case 8.
func TestStagingWithAStaleMemberEpoch(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		edit func(*sharer)
		want *kerr.Error
	}{
		{"ahead", func(a *sharer) { a.epoch++ }, kerr.StaleMemberEpoch},
		{"behind", func(a *sharer) { a.epoch -= 2 }, kerr.StaleMemberEpoch},
		{"leaving", func(a *sharer) { a.epoch = -1 }, kerr.StaleMemberEpoch},
		{"unknown member", func(a *sharer) { a.member = "nobody" }, kerr.UnknownMemberID},
		{"unknown group", func(a *sharer) { a.group = "nowhere" }, kerr.UnknownMemberID},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScene(t)
			other := *s.a
			tt.edit(&other)
			require.Equal(t, topLevelError(tt.want), codes(other.stage(s.r, s.o, acks(&other, one(0, accept)))))
			s.nothingStaged()
			require.Empty(t, s.registered())
		})
	}
	t.Run("a rebalance in between", func(t *testing.T) {
		s := newScene(t)
		shareOn(t, s.c.Opts(), 0, "g", "t")
		old := s.a.epoch
		s.a.epoch = s.a.heartbeat(old).MemberEpoch
		require.Greater(t, s.a.epoch, old)
		other := *s.a
		other.epoch = old
		require.Equal(t, topLevelError(kerr.StaleMemberEpoch), codes(other.stage(s.r, s.o, acks(&other, one(0, accept)))))
		s.a.mustStage(s.r, s.o, one(0, accept))
	})
	t.Run("the member has left", func(t *testing.T) {
		s := newScene(t)
		require.Zero(t, s.a.heartbeat(-1).ErrorCode)
		require.Equal(t, topLevelError(kerr.UnknownMemberID), codes(s.a.stage(s.r, s.o, acks(s.a, one(0, accept)))))
	})
}

// Corner case 10.
func TestOnlyAcceptAndRejectAreStaged(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		ack  ack
	}{
		{"GAP", one(0, gap)},
		{"RELEASE", one(0, release)},
		{"RENEW", one(0, renew)},
		{"one of many", ack{0, 2, []int8{accept, release, accept}}},
		{"no such type", one(0, 7)},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScene(t)
			require.Equal(t, partitionErrors(kerr.InvalidRecordState, kerr.OperationNotAttempted), codes(s.a.stage(s.r, s.o, s.a.acksOf(0, tt.ack), s.a.acksOf(1, one(0, accept)))))
			s.nothingStaged()
			require.Empty(t, s.registered())
		})
	}
}

// Corner case 11.
func TestStagingFailsForOnePartition(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	require.Zero(t, s.a.ack(one(1, accept)))
	produceTo(t, s.c.Opts(), "t", 0, "3")
	require.Equal(t, []got{{0, 3, 3, 1}}, s.b.await())
	for _, tt := range []struct {
		name string
		bad  kmsg.ShareAcknowledgeRequestTopic
		want string
	}{
		{"acknowledged already", s.a.acksOf(0, one(1, accept)), partitionErrors(kerr.OperationNotAttempted, kerr.InvalidRecordState)},
		{"another member's", s.a.acksOf(0, one(3, accept)), partitionErrors(kerr.OperationNotAttempted, kerr.InvalidRecordState)},
		{"nobody's", s.a.acksOf(0, one(99, accept)), partitionErrors(kerr.OperationNotAttempted, kerr.InvalidRequest)},
		{"no such partition", s.a.acksOf(7, one(0, accept)), partitionErrors(kerr.OperationNotAttempted, kerr.UnknownTopicOrPartition)},
		{"no such topic", func() kmsg.ShareAcknowledgeRequestTopic {
			topic := s.a.acksOf(0, one(0, accept))
			topic.TopicID[0]++
			return topic
		}(), partitionErrors(kerr.OperationNotAttempted, kerr.UnknownTopicID)},
		{"good and bad in one", s.a.acksOf(0, one(0, accept), one(1, accept)), partitionErrors(kerr.OperationNotAttempted, kerr.InvalidRecordState)},
		{"malformed", s.a.acksOf(0, ack{2, 0, []int8{accept}}), partitionErrors(kerr.OperationNotAttempted, kerr.InvalidRequest)},
	} {
		t.Run(tt.name, func(t *testing.T) {
			require.Equal(t, tt.want, codes(s.a.stage(s.r, s.o, s.a.acksOf(1, one(0, accept)), tt.bad)))
			resp := s.a.tryAck(s.a.next, true, s.a.acksOf(1, one(0, renew)))
			s.a.next++
			require.Zero(t, resp.Topics[0].Partitions[0].ErrorCode, "the good one is not staged")
		})
	}
	s.end(true)
	resp := s.a.tryAck(s.a.next, false, s.a.acksOf(1, one(0, release)))
	require.Zero(t, resp.Topics[0].Partitions[0].ErrorCode, "nor committed")
}

// Corner case 12.
func TestLeaderMovesWhileAcksAreStaged(t *testing.T) {
	t.Parallel()
	bothModes(t, func(t *testing.T, mode txntest.LockMode) {
		s := newScene(t, txntest.KIP1289(mode))
		s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
		s.c.LoseShareState("g")
		s.end(true)
		require.Len(t, split(s.b.fetch()), 4, "the new leader does not know what was pending")
		require.Equal(t, kerr.InvalidRecordState.Code, s.a.ack(one(0, accept)))
	})
	t.Run("the leader of the share partition", func(t *testing.T) {
		bothModes(t, func(t *testing.T, mode txntest.LockMode) {
			s := newScene(t, txntest.NumBrokers(2), txntest.KIP1289(mode))
			require.Equal(t, topLevelError(kerr.NotCoordinator), codes(s.a.stage(s.r, s.o, acks(s.a, one(0, accept)))), "it has moved")
			s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
			require.NoError(t, s.c.MoveLeader("t", 0, 1))
			resp := s.a.stage(s.r, s.o, acks(s.a, one(0, accept)))
			require.Equal(t, partitionErrors(kerr.NotLeaderForPartition), codes(resp))
			require.EqualValues(t, 1, resp.Topics[0].Partitions[0].CurrentLeader.LeaderID)
			require.Len(t, resp.NodeEndpoints, 2)
			s.end(true)
			s.b.node, s.b.next, s.b.parts = 1, 0, []int32{0}
			if mode == txntest.LocksHeld {
				require.Empty(t, s.b.fetch(), "the new leader knew of them: they are done")
				return
			}
			require.Equal(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}, {0, 2, 2, 2}}, split(s.b.fetch()))
			require.Zero(t, s.b.ack(ack{0, 2, []int8{accept}}))
		})
	})
}

// Corner case 13.
func TestAbortWhileMarkersAreStalled(t *testing.T) {
	t.Parallel()
	t.Run("LocksExpire", func(t *testing.T) {
		s := newScene(t)
		s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
		resume := s.c.StallMarkers()
		code, _ := s.r.endTxn(s.o, false, 5)
		require.Zero(t, code)
		require.Empty(t, s.b.fetch())
		s.c.Advance(locks)
		require.Len(t, split(s.b.fetch()), 4, "the locks have run out")
		resume()
		require.Zero(t, s.b.ack(ack{0, 2, []int8{accept}}), "the late marker does nothing")
	})
	t.Run("LocksHeld", func(t *testing.T) {
		s := newScene(t, txntest.KIP1289(txntest.LocksHeld))
		s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
		resume := s.c.StallMarkers()
		code, _ := s.r.endTxn(s.o, false, 5)
		require.Zero(t, code)
		s.c.Advance(locks)
		require.Equal(t, []got{{1, 0, 0, 2}}, s.b.fetch(), "what is pending waits for its marker")
		resume()
		require.Equal(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}, {0, 2, 2, 2}}, split(s.b.fetch()))
	})
	t.Run("a commit", func(t *testing.T) {
		s := newScene(t)
		s.a.mustStage(s.r, s.o, ack{0, 2, []int8{accept}})
		resume := s.c.StallMarkers()
		code, _ := s.r.endTxn(s.o, true, 5)
		require.Zero(t, code)
		require.True(t, s.isStaged(0), "the marker has not come")
		require.Equal(t, topLevelError(kerr.ConcurrentTransactions), codes(s.a.stage(s.r, s.o.plus(1), s.a.acksOf(1, one(0, accept)))))
		resume()
		require.Zero(t, s.a.ack(one(0, accept)), "below the start offset")
	})
}

// Corner case 14.
func TestStagingWithAnOldEpoch(t *testing.T) {
	t.Parallel()
	bothModes(t, func(t *testing.T, mode txntest.LockMode) {
		s := newScene(t, txntest.KIP1289(mode))
		old := s.o
		s.a.mustStage(s.r, s.o, one(0, accept))
		s.end(true)
		s.a.mustStage(s.r, s.o, one(1, accept))
		require.Equal(t, topLevelError(kerr.ProducerFenced), codes(s.a.stage(s.r, old, acks(s.a, one(2, accept)))))
		require.False(t, s.isStaged(2))
		require.Zero(t, s.marker(old, true))
		require.Zero(t, s.marker(old, false))
		require.True(t, s.isStaged(1), "the old marker does not resolve the newer staging")
		s.end(false)
		require.False(t, s.isStaged(1))
	})
}
