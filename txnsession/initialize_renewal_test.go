package txnsession_test

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestPoolSurvivesALostResponseToARenewal(t *testing.T) {
	t.Parallel()
	expiring(t, 30*time.Second, func(t *testing.T, k *kit) {
		p := k.pool(1)
		for _, losses := range []int{1, 2, 3} {
			idleFor(45 * time.Second)
			k.requireExpired("p-0")
			lost := k.inject(kmsg.InitProducerID, faultnet.CutAfter, losses, 0)
			require.NoError(t, p.Do(k.Ctx(), k.producing("a")))
			require.Equal(t, losses, lost.Hits())
		}
		require.Len(t, k.committed(), 3)
	})
}

// interruptRenewal lets the ID of s expire, and cancels an Initialize after its first request has met fault.
func (k *kit) interruptRenewal(s *txnsession.Session, fault faultnet.Action) {
	k.Helper()
	idleFor(45 * time.Second)
	k.requireExpired(s.TransactionalID())
	k.interruptInitialize(s, 0, fault)
}

// interruptInitialize cancels an Initialize once a request, after skip others, has met fault.
func (k *kit) interruptInitialize(s *txnsession.Session, skip int, fault faultnet.Action) {
	k.Helper()
	cut := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.InitProducerID), Node: faultnet.Any, Action: fault, Skip: skip, Times: forever})
	defer cut.Remove()
	err := s.Initialize(k.until(cut, 2))
	require.Error(k, err)
	require.False(k, txnsession.IsFatal(err), "%v", err)
}

func TestSessionSurvivesLostResponsesToARenewal(t *testing.T) {
	for name, opts := range map[string][]txnsession.Opt{"plain": nil, "two-phase": {txnsession.TwoPhaseCommit()}} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				s := k.ready("id", opts...)
				expired := s.ProducerID()
				k.interruptRenewal(s, faultnet.CutAfter)
				k.interruptInitialize(s, 0, faultnet.CutAfter)
				synctest.Wait() // for the last attempt, which would abort the next transaction if it arrived late
				require.NoError(t, s.Initialize(k.Ctx()))
				require.NotEqual(t, expired, s.ProducerID())
				require.Equal(t, opts != nil, k.describe("id").TimeoutMillis == math.MaxInt32)
				k.commitNext(s, "a")
			}, txntest.KIP939(), txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "30000"})))
		})
	}
}

// The coordinator shows the same state, producer ID and epoch as after a renewal that has arrived.
func TestLostRenewalDoesNotTakeTheIDFromASuccessor(t *testing.T) {
	for name, opts := range map[string][]txnsession.Opt{"plain": nil, "two-phase": {txnsession.TwoPhaseCommit()}} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				s := k.ready("id", opts...)
				k.interruptRenewal(s, faultnet.CutBefore)
				next := k.takeOver("id", opts...)
				err := s.Initialize(k.Ctx())
				require.True(t, txnsession.IsFenced(err), "%v", err)
				k.commitNext(next, "a")
			}, txntest.KIP939(), txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "30000"})))
		})
	}
}
