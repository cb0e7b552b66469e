package txnsession_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// openInDoubt returns a session whose open transaction has a request that got no response.
func (k *kit) openInDoubt(release *kversion.Versions) *txnsession.Session {
	k.Helper()
	k.nc = k.client(kgo.MaxVersions(release))
	s, _ := k.open("id", "aborted")
	k.loseAWrite(s)
	return s
}

func (k *kit) loseAWrite(s *txnsession.Session) {
	k.Helper()
	lost := k.inject(kmsg.TxnOffsetCommit, faultnet.CutBefore, 1, 0)
	require.NoError(k, k.sendOffsets(k.Ctx(), s))
	require.Positive(k, lost.Hits())
}

func TestAbortRenewsTheEpochOnlyWhereADelayedWriteWouldBeAccepted(t *testing.T) {
	for release, wantEnds := range map[string]int{"2.8": 1, "3.0": 0, "3.6": 0, "3.7": 1} {
		t.Run(release, func(t *testing.T) {
			onTV0(t, func(t *testing.T, k *kit) {
				s := k.openInDoubt(kversion.FromString(release))
				require.NoError(t, s.Abort(k.Ctx()))
				require.Equal(t, wantEnds, k.Requests(kmsg.EndTxn))
				verdict, _ := k.outcome(s)
				require.Equal(t, txnsession.Aborted, verdict)
				k.commitNext(s, "next")

				inits := k.Requests(kmsg.InitProducerID)
				require.NoError(t, s.Begin(k.Ctx()))
				require.NoError(t, k.sendOffsets(k.Ctx(), s))
				require.NoError(t, s.Abort(k.Ctx()))
				require.Equal(t, inits, k.Requests(kmsg.InitProducerID), "a healthy abort")
				require.Equal(t, []string{"next"}, k.committed())
			})
		})
	}
}

func TestBeginFinishesAnInterruptedAbortWithANewEpoch(t *testing.T) {
	for _, action := range []faultnet.Action{faultnet.CutBefore, faultnet.CutAfter} {
		for hits := 1; hits <= 3; hits++ {
			t.Run(fmt.Sprint(action, "/", hits), func(t *testing.T) {
				onTV0(t, func(t *testing.T, k *kit) {
					s := k.openInDoubt(kversion.V3_3_0())
					cut := k.inject(kmsg.InitProducerID, action, forever, 0)
					err := s.Abort(k.until(cut, hits))
					require.True(t, txnsession.IsNotCommitted(err), "%v", err)
					require.False(t, txnsession.NeverSent(err), "%v", err)
					cut.Remove()
					require.NoError(t, s.Begin(k.Ctx()))
					require.Zero(t, k.Requests(kmsg.EndTxn))
					require.NoError(t, k.writer(s).write(0, "next"))
					require.NoError(t, s.Commit(k.Ctx()))
					require.Equal(t, []string{"next"}, k.committed())
				})
			})
		}
	}
}

func TestAbortWithANewEpochLeavesASuccessorAlone(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s := k.openInDoubt(kversion.V3_3_0())
		next := k.takeOver("id")
		require.NoError(t, next.Begin(k.Ctx()))
		require.NoError(t, k.writer(next).write(0, "next"))
		require.True(t, txnsession.IsFenced(s.Abort(k.Ctx())))
		require.NoError(t, next.Commit(k.Ctx()))
		require.Equal(t, []string{"next"}, k.committed())
	})
}

func TestAbortNeedsNoNewEpochAfterATimeout(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s := k.openInDoubt(kversion.V3_3_0())
		idleFor(2 * time.Minute)
		inits := k.Requests(kmsg.InitProducerID)
		require.NoError(t, s.Abort(k.Ctx()))
		require.Equal(t, inits, k.Requests(kmsg.InitProducerID))
		k.commitNext(s, "next")
	})
}

func TestPoolFinishesAClosedSessionsAbortWithANewEpoch(t *testing.T) {
	for _, action := range []faultnet.Action{faultnet.CutBefore, faultnet.CutAfter} {
		onTV0(t, func(t *testing.T, k *kit) {
			k.nc = k.client(kgo.MaxVersions(kversion.V3_3_0()))
			p := k.pool(1)
			s := k.acquireOpen(p, "aborted")
			k.loseAWrite(s)
			cut := k.inject(kmsg.InitProducerID, action, forever, 0)
			require.Error(t, s.Close(k.until(cut, 2)))
			cut.Remove()
			p.Release(s)
			s = k.acquire(p)
			require.Zero(t, k.Requests(kmsg.EndTxn))
			k.commitNext(s, "next")
			require.Equal(t, []string{"next"}, k.committed())
		})
	}
}

func TestAbortWarnsWhereItCannotKeepADelayedWriteOut(t *testing.T) {
	for release, warnings := range map[string]int{"2.8": 1, "3.0": 0} {
		onTV0(t, func(t *testing.T, k *kit) {
			log := k.asRelease(release)
			s, _ := k.open("id", "aborted")
			k.loseAWrite(s)
			require.NoError(t, s.Abort(k.Ctx()))
			require.Len(t, log.Lines("upgrade the brokers"), warnings, release)
		})
	}
}

func TestCloseAfterAFailedInitializeAbortsWithANewEpoch(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s := k.openInDoubt(kversion.V3_3_0())
		epoch := s.ProducerEpoch()
		require.True(t, txnsession.IsAbortable(s.SendOffsets(k.Ctx(), k.offsets(0), txnsession.GroupMetadata{})))
		cut := k.inject(kmsg.InitProducerID, faultnet.CutBefore, forever, 0)
		require.Error(t, s.Initialize(k.until(cut, 1)))
		cut.Remove()
		require.NoError(t, s.Close(k.Ctx()))
		require.Zero(t, k.Requests(kmsg.EndTxn))
		require.Greater(t, k.describe("id").ProducerEpoch, epoch)
	})
}
