package txnsession_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// e2e/forgotten_test.go makes a real coordinator forget. These tests check which requests the session sends.

// withFailedAdd returns a session whose transaction has the record "a", and offsets that took two attempts.
func (k *kit) withFailedAdd(opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	s, _ := k.open("id", "a", opts...)
	moved := k.inject(kmsg.TxnOffsetCommit, faultnet.Answer, 1, kerr.NotCoordinator.Code)
	require.NoError(k, k.sendOffsets(k.Ctx(), s))
	require.Equal(k, 1, moved.Hits())
	return s
}

// forget has the coordinator report a state from before the open transaction, and reject EndTxn until it gets an add.
func (k *kit) forget(state string) {
	open := k.describe("id")
	k.state("id", state, open.ProducerID, open.ProducerEpoch)
	adds := k.Requests(kmsg.AddPartitionsToTxn)
	k.Net.Inject(faultnet.Fault{
		Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.InvalidTxnState.Code, Times: forever,
		Match: func(faultnet.Request) bool { return k.Requests(kmsg.AddPartitionsToTxn) == adds },
	})
}

// addsAndEnds returns the adds and EndTxn requests to a node, or to faultnet.Any, as words.
func (k *kit) addsAndEnds(node int32) string {
	names := map[kmsg.Key]string{kmsg.AddPartitionsToTxn: "partitions", kmsg.AddOffsetsToTxn: "group", kmsg.EndTxn: "end"}
	var sent []string
	for _, r := range k.Net.Log() {
		name, isListed := names[kmsg.Key(r.Key)]
		isToNode := node == faultnet.Any || node == r.Node
		if isListed && isToNode {
			sent = append(sent, name)
		}
	}
	return strings.Join(sent, " ")
}

func TestEachEndTxnFollowsAllAddsOnceOneHasFailed(t *testing.T) {
	for name, end := range map[string]func(*txnsession.Session, context.Context) error{
		"Commit": (*txnsession.Session).Commit,
		"Abort":  (*txnsession.Session).Abort,
		"Close":  (*txnsession.Session).Close,
	} {
		onTV2(t, func(t *testing.T, k *kit) {
			s := k.withFailedAdd()
			require.NoError(t, k.sendOffsets(k.Ctx(), s))
			k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.NotCoordinator.Code)
			require.NoError(t, end(s, k.Ctx()), name)
			require.Equal(t, "partitions group end partitions group end", k.addsAndEnds(faultnet.Any), name)
		})
	}
}

func TestTransactionWithoutAFailedAddRepeatsNone(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.withFailedAdd()
		require.NoError(t, s.Commit(k.Ctx()))

		require.NoError(t, s.Begin(k.Ctx()))
		k.inject(kmsg.TxnOffsetCommit, faultnet.Answer, 1, kerr.ConcurrentTransactions.Code)
		require.NoError(t, k.sendOffsets(k.Ctx(), s))
		k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.NotCoordinator.Code)
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, "partitions group"+strings.Repeat(" end", 3), k.addsAndEnds(faultnet.Any))
	})
}

func TestPreparedTransactionRepeatsNoAdd(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.withFailedAdd()
		_, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, "end", k.addsAndEnds(faultnet.Any))
	})
}

func TestCoordinatorThatTakesOverBetweenTwoAddsGetsBoth(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		require.NoError(t, k.cluster.MoveCoordinator(k.id("id"), 0))
		s := k.withFailedAdd()
		held := k.inject(kmsg.AddOffsetsToTxn, faultnet.DelayRequest, 1, 0)
		committed := make(chan error)
		go func() { committed <- s.Commit(k.Ctx()) }()
		require.NoError(t, held.WaitHits(k.Ctx(), 1))
		require.NoError(t, k.cluster.MoveCoordinator(k.id("id"), 1))
		held.Release()
		require.NoError(t, <-committed)
		require.Equal(t, "partitions group", k.addsAndEnds(0))
		require.Equal(t, "group partitions group end", k.addsAndEnds(1))
	}, txntest.NumBrokers(3))
}

func TestCoordinatorThatLoadsForLongGetsTheAddsFirst(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.withFailedAdd()
		loadedAt := time.Now().Add(18 * time.Second)
		for _, key := range []kmsg.Key{kmsg.DescribeTransactions, kmsg.AddPartitionsToTxn, kmsg.EndTxn} {
			k.Net.Inject(faultnet.Fault{
				Key: int16(key), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.CoordinatorLoadInProgress.Code, Times: forever,
				Match: func(r faultnet.Request) bool { return r.At.Before(loadedAt) },
			})
		}
		err := s.Commit(k.Within(15 * time.Second))
		require.True(t, txnsession.NeverSent(err), "%v", err)
		require.NoError(t, s.Commit(k.Ctx()))
		require.Regexp(t, "partitions group end$", k.addsAndEnds(faultnet.Any))
	})
}

func TestBrokerThatTakesNoAddsStillGetsTheCommit(t *testing.T) {
	for _, action := range []faultnet.Action{faultnet.Answer, faultnet.CutBefore, faultnet.DelayRequest} {
		onTV2(t, func(t *testing.T, k *kit) {
			s := k.withFailedAdd()
			failing := k.inject(kmsg.AddPartitionsToTxn, action, forever, kerr.UnsupportedVersion.Code)
			require.NoError(t, s.Commit(k.Ctx()), action)
			require.NotZero(t, failing.Hits())
			require.Zero(t, k.Requests(kmsg.AddOffsetsToTxn), "the offsets alone must not reopen a transaction")
			require.Equal(t, []string{"a"}, k.committed())
		})
	}
}

func TestAddsLeaveCloseTimeForItsAbort(t *testing.T) {
	for _, action := range []faultnet.Action{faultnet.Answer, faultnet.CutBefore, faultnet.DelayRequest} {
		onTV2(t, func(t *testing.T, k *kit) {
			s := k.withFailedAdd()
			failing := k.inject(kmsg.AddPartitionsToTxn, action, forever, kerr.ConcurrentTransactions.Code)
			canceled, cancel := context.WithCancel(k.Ctx())
			cancel()
			require.NoError(t, s.Close(canceled), action)
			require.NotZero(t, failing.Hits())
			require.Equal(t, "CompleteAbort", k.describe("id").State)
		})
	}
}

func TestNoAddReopensACommittedTransaction(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s := k.withFailedAdd()
		k.inject(kmsg.EndTxn, faultnet.CutAfter, 1, 0)
		k.leaveUnresolved(s, faultnet.CutBefore)
		require.Equal(t, "CompleteCommit", k.describe("id").State)
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"a"}, k.committed())
	})
}

func TestNoAddReopensAnAbortedTransaction(t *testing.T) {
	for name, abort := range map[string]func(*kit){
		"timeout":  func(*kit) { time.Sleep(30 * time.Second) }, // the bubble's clock
		"takeover": func(k *kit) { k.takeOver("id") },
		"a tool without TV2": func(k *kit) {
			open := k.describe("id")
			ident := coordinator.Identity{ID: open.ProducerID, Epoch: open.ProducerEpoch}
			res := door.Of(k.nc).Lane().Do(k.Ctx(), coordinator.EndBeforeTV2(k.id("id"), ident, false))
			require.NoError(k, res.Err)
		},
	} {
		onTV2(t, func(t *testing.T, k *kit) {
			s := k.withFailedAdd(txnsession.TransactionTimeout(10 * time.Second))
			abort(k)
			err := s.Commit(k.Ctx())
			require.True(t, txnsession.IsNotCommitted(err), "%s: %v", name, err)
			require.Empty(t, k.committed())
		})
	}
}

func TestCommitReopensATransactionThatTheCoordinatorHasForgotten(t *testing.T) {
	for _, state := range []string{"Empty", "CompleteCommit", "CompleteAbort"} {
		onTV2(t, func(t *testing.T, k *kit) {
			s := k.withFailedAdd()
			k.forget(state)
			require.NoError(t, s.Commit(k.Ctx()), state)
			require.Equal(t, []string{"a"}, k.committed())
		})
	}
}

// The first EndTxn may have been applied, so the rejection of the second alone would leave the outcome unknown forever.
func TestUnresolvedCommitReopensAForgottenTransaction(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.withFailedAdd()
		k.leaveUnresolved(s, faultnet.CutBefore)
		k.forget("CompleteCommit")
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"a"}, k.committed())
	})
}

func TestForgottenTransactionIsNotCommittedWithoutItsOffsets(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.withFailedAdd()
		k.forget("CompleteCommit")
		k.inject(kmsg.AddOffsetsToTxn, faultnet.CutBefore, forever, 0)
		err := s.Commit(k.Within(20 * time.Second))
		require.True(t, txnsession.NeverSent(err), "%v", err)
	})
}

func TestCommitDoesNotWaitToAddADeletedTopic(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.withFailedAdd()
		k.forget("CompleteCommit")
		k.inject(kmsg.AddPartitionsToTxn, faultnet.Answer, 2, kerr.UnknownTopicOrPartition.Code)
		k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.InvalidTxnState.Code)
		require.True(t, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
		require.Equal(t, "partitions end", k.addsAndEnds(faultnet.Any))
	})
}

func TestForgottenTransactionWithOnlyOffsetsIsReopenedWithoutAWitness(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		k.inject(kmsg.TxnOffsetCommit, faultnet.Answer, 1, kerr.NotCoordinator.Code)
		require.NoError(t, k.sendOffsets(k.Ctx(), s))
		open := k.describe("id")
		k.state("id", "CompleteAbort", open.ProducerID, open.ProducerEpoch)
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, "group end", k.addsAndEnds(faultnet.Any))
	})
}

// The session does not see the Produce requests of the test's participant.
func TestRejectedCommitRevealsAFailedAddOfAParticipant(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "a")
		k.forget("CompleteCommit")
		require.True(t, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
		require.NoError(t, s.Abort(k.Ctx()))
		require.Equal(t, "end partitions end", k.addsAndEnds(faultnet.Any))
	})
}

func TestTransactionIsReopenedOnlyForAnAbortIfItsCommitCouldBeIncomplete(t *testing.T) {
	for name, prepare := range map[string]func(*kit, *txnsession.Session){
		"outside writes": func(k *kit, s *txnsession.Session) {
			require.NoError(k, s.AddPartitions(k.Ctx(), map[string][]int32{k.Topic: {1}}))
			k.forget("CompleteCommit")
		},
		"perhaps aborted": func(k *kit, _ *txnsession.Session) {
			k.forget("CompleteAbort")
			k.inject(kmsg.Fetch, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
		},
		"too old": func(k *kit, _ *txnsession.Session) {
			k.forget("CompleteCommit")
			k.inject(kmsg.Fetch, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
			time.Sleep(time.Hour) // the bubble's clock
		},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				s := k.withFailedAdd()
				prepare(k, s)
				require.ErrorIs(t, s.Commit(k.Ctx()), kerr.InvalidTxnState)
				require.Zero(t, k.Requests(kmsg.AddPartitionsToTxn))
				require.NoError(t, s.Abort(k.Ctx()))
				require.Equal(t, 1, k.Requests(kmsg.AddPartitionsToTxn))
			})
		})
	}
}

func TestOnlyAForgottenTransactionIsLoggedAndOnlyOnceAMinute(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		rec := k.record()
		warnings := func() int { return rec.log.Count("has forgotten a transaction") }
		s := k.withFailedAdd()
		k.leaveUnresolved(s, faultnet.CutBefore)
		require.Zero(t, warnings())

		k.forget("CompleteCommit")
		k.leaveUnresolved(s, faultnet.CutBefore)
		require.Equal(t, 1, warnings())
	})
}
