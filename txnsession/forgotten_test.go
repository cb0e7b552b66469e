package txnsession_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// forget has the coordinator reject the next EndTxn, and report a state from before the ID's open transaction.
func (k *kit) forget(id, state string) {
	open := k.describe(id)
	k.state(id, state, open.ProducerID, open.ProducerEpoch)
	k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.InvalidTxnState.Code)
}

func TestCommitReopensATransactionThatTheCoordinatorHasForgotten(t *testing.T) {
	for _, state := range []string{"Empty", "CompleteCommit", "CompleteAbort"} {
		onTV2(t, func(t *testing.T, k *kit) {
			s, _ := k.open("id", "a")
			k.forget("id", state)
			require.NoError(t, s.Commit(k.Ctx()), state)
			require.Equal(t, []string{"a"}, k.committed())
			require.Equal(t, 1, k.Requests(kmsg.AddPartitionsToTxn))
		})
	}
}

// The first EndTxn may have been applied, so the rejection of the second alone would leave the outcome unknown forever.
func TestUnresolvedCommitReopensAForgottenTransaction(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "a")
		k.leaveUnresolved(s, faultnet.CutBefore)
		k.forget("id", "CompleteCommit")
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"a"}, k.committed())
	})
}

func TestTransactionIsNotReopenedIfItsCommitCouldBeIncomplete(t *testing.T) {
	for name, prepare := range map[string]func(*kit, *txnsession.Session){
		"outside writes": func(k *kit, s *txnsession.Session) {
			require.NoError(k, s.AddPartitions(k.Ctx(), map[string][]int32{k.Topic: {1}}))
			k.forget("id", "CompleteCommit")
		},
		"offsets": func(k *kit, s *txnsession.Session) {
			require.NoError(k, k.sendOffsets(k.Ctx(), s))
			k.forget("id", "CompleteCommit")
		},
		"perhaps aborted": func(k *kit, _ *txnsession.Session) {
			k.forget("id", "CompleteAbort")
			k.inject(kmsg.Fetch, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
		},
		"too old": func(k *kit, _ *txnsession.Session) {
			k.forget("id", "CompleteCommit")
			k.inject(kmsg.Fetch, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
			time.Sleep(time.Hour) // the bubble's clock
		},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				s, _ := k.open("id", "a")
				prepare(k, s)
				require.ErrorIs(t, s.Commit(k.Ctx()), kerr.InvalidTxnState)
				require.Zero(t, k.Requests(kmsg.AddPartitionsToTxn))
			})
		})
	}
}

func TestFailureToReopenIsLoggedOnceAMinute(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		rec := k.record()
		s, _ := k.open("id", "a")
		k.leaveUnresolved(s, faultnet.CutBefore)
		k.inject(kmsg.AddPartitionsToTxn, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
		for range 2 {
			k.forget("id", "CompleteCommit")
			require.ErrorIs(t, s.Commit(k.Ctx()), kerr.InvalidTxnState)
		}
		require.Equal(t, 2, k.Requests(kmsg.AddPartitionsToTxn))
		rec.mu.Lock()
		defer rec.mu.Unlock()
		log := strings.Join(rec.warned, "\n")
		require.Equal(t, 1, strings.Count(log, "adding its partitions again failed"), log)
		require.NotContains(t, log, "were added again")
	})
}
