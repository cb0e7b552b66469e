package txnsession_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// warm returns a session whose connections are open and whose versions were just cached.
func (k *kit) warm() *txnsession.Session {
	k.Helper()
	s := k.ready("id")
	k.commitNext(s, "a")
	bubble.Pass(2 * time.Second)
	k.commitEmpty(s)
	k.Net.Reset()
	return s
}

func (k *kit) commitEmpty(s *txnsession.Session) {
	k.Helper()
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, s.Commit(k.Ctx()))
}

func TestBeginDoesNotWaitForTheVersionBeforeTV2(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s := k.warm()
		for range 20 {
			k.commitEmpty(s)
		}
		require.Empty(t, k.Net.Log())

		bubble.Pass(time.Second)
		held := k.inject(kmsg.ApiVersions, faultnet.Delay, forever, 0)
		began := time.Now()
		for range 20 {
			k.commitEmpty(s)
		}
		synctest.Wait()
		require.Equal(t, began, time.Now(), "the bubble's clock advances if Begin blocks")
		require.Equal(t, 1, held.Hits(), "one refresh in the background")
		held.Release()
		held.Remove()
		synctest.Wait()

		k.Net.Reset()
		bubble.Pass(10 * time.Second)
		require.Zero(t, k.Requests(kmsg.ApiVersions), "an idle session refreshes nothing")
	}, txntest.TransactionVersion(0))
}

// A real cluster does not announce an upgrade, so this one only changes its responses.
func TestBeginNoticesAnUpgrade(t *testing.T) {
	for name, wait := range map[string]func(*kit, *txnsession.Session){
		"in the background": func(k *kit, s *txnsession.Session) {
			bubble.Pass(time.Second)
			k.commitEmpty(s)
			synctest.Wait()
		},
		"after a pause": func(*kit, *txnsession.Session) { bubble.Pass(2 * time.Second) },
		"from another broker's response": func(k *kit, _ *txnsession.Session) {
			_, err := k.nc.TransactionVersion(k.Ctx())
			require.NoError(k, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				old := k.rewrite(kmsg.ApiVersions, forever, func(_ kmsg.Request, r kmsg.Response) {
					r.(*kmsg.ApiVersionsResponse).FinalizedFeatures = nil
				})
				s := k.ready("id")
				bubble.Pass(2 * time.Second)
				bumps := func() bool {
					require.NoError(t, s.Begin(k.Ctx()))
					epoch := s.ProducerEpoch()
					require.NoError(t, k.writer(s).write(0, "v"))
					require.NoError(t, s.Commit(k.Ctx()))
					return s.ProducerEpoch() > epoch
				}
				require.False(t, bumps())
				old.Remove()
				require.False(t, bumps(), "the older protocol still works")
				wait(k, s)
				require.True(t, bumps())
				require.Len(t, k.committed(), 3)
			})
		})
	}
}

// Before TV2, Begin reinitializes after a failed transaction. An outage at that time must not stop the session for good.
func TestBeginRepeatsItsOwnInitialization(t *testing.T) {
	for _, isTakenOver := range []bool{false, true} {
		onTV2(t, func(t *testing.T, k *kit) {
			s, w := k.open("id", "failed")
			w.txn.Fail(errors.New("out of stock"))
			require.NoError(t, s.Abort(k.Ctx()))
			cut := k.inject(kmsg.InitProducerID, faultnet.CutBefore, forever, 0)
			err := s.Begin(k.until(cut, 2))
			cut.Remove()
			require.Equal(t, txnsession.StateUninitialized, s.State())
			require.Contains(t, allowedAfter(t, err), "Begin")

			if isTakenOver {
				successor := k.takeOver("id")
				require.True(t, txnsession.IsFenced(s.Begin(k.Ctx())))
				s = successor
			}
			k.commitNext(s, "next")
			require.Equal(t, []string{"next"}, k.committed())

			cut = k.inject(kmsg.InitProducerID, faultnet.CutBefore, forever, 0)
			require.Error(t, s.Initialize(k.until(cut, 2)))
			cut.Remove()
			require.ErrorIs(t, s.Begin(k.Ctx()), txnsession.ErrState, "the application repeats its own Initialize")
		}, txntest.TransactionVersion(0))
	}
}

func TestOnlyABatchThatMayArriveAgainCostsAnEpoch(t *testing.T) {
	for name, tc := range map[string]struct {
		release  string // empty for TV2
		action   faultnet.Action
		renewals int
	}{
		"no response":             {"3.7", faultnet.CutAfter, 1},
		"an error as response":    {"3.7", faultnet.AnswerAfter, 0},
		"without verification":    {"3.5", faultnet.CutAfter, 0},
		"each end bumps an epoch": {"", faultnet.CutAfter, 0},
	} {
		t.Run(name, func(t *testing.T) {
			on := onTV0
			if tc.release == "" {
				on = onTV2
			}
			on(t, func(t *testing.T, k *kit) {
				if tc.release != "" {
					k.asRelease(tc.release)
				}
				p := k.pool(1)
				fault := k.inject(kmsg.Produce, tc.action, 1, kerr.RequestTimedOut.Code)
				for range 3 {
					require.NoError(t, p.Do(k.Ctx(), k.producing("order")))
				}
				require.Equal(t, 1, fault.Hits())
				require.Equal(t, 1+tc.renewals, k.Requests(kmsg.InitProducerID))
			})
		})
	}
}

// beginUnlessOpen is a snippet of docs/kips.md.
func beginUnlessOpen(ctx context.Context, session *txnsession.Session) error {
	if session.State() == txnsession.StateInTransaction {
		return nil
	}
	return session.Begin(ctx)
}

func TestKIPSourceTaskBeginsOnce(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("source")
		require.NoError(t, beginUnlessOpen(t.Context(), session))
		require.NoError(t, beginUnlessOpen(t.Context(), session))
		require.ErrorIs(t, session.Begin(t.Context()), txnsession.ErrState)
	})
}
