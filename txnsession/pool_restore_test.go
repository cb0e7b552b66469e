package txnsession_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

func TestPoolRestoresEveryState(t *testing.T) {
	t.Parallel()
	// cutShort ends the context of a call whose requests never arrive.
	cutShort := func(k *kit, key kmsg.Key, call func(context.Context) error) {
		cut := k.inject(key, faultnet.CutBefore, forever, 0)
		defer cut.Remove()
		require.Error(k, call(k.until(cut, 2)))
	}
	fail := func(k *kit, s *txnsession.Session, err error) {
		txn, enlistErr := s.Enlist(&part{}, txnsession.PhaseSend)
		require.NoError(k, enlistErr)
		txn.Fail(err)
	}
	cases := []struct {
		name      string
		state     txnsession.State
		committed bool
		leave     func(*kit, *txnsession.Session)
	}{
		{"open", txnsession.StateInTransaction, false, func(*kit, *txnsession.Session) {}},
		{"failed", txnsession.StateAbortableError, false, func(k *kit, s *txnsession.Session) { fail(k, s, kerr.MessageTooLarge) }},
		{"commit lost", txnsession.StateCommitting, true, func(k *kit, s *txnsession.Session) { k.leaveUnresolved(s, faultnet.CutBefore) }},
		{"response lost", txnsession.StateCommitting, true, func(k *kit, s *txnsession.Session) { k.leaveUnresolved(s, faultnet.CutAfter) }},
		{"abort lost", txnsession.StateAborting, false, func(k *kit, s *txnsession.Session) { cutShort(k, kmsg.EndTxn, s.Abort) }},
		{"initialize lost", txnsession.StateUninitialized, false, func(k *kit, s *txnsession.Session) {
			fail(k, s, kerr.MessageTooLarge)
			cutShort(k, kmsg.InitProducerID, s.Initialize)
		}},
		{"closed", txnsession.StateClosed, false, func(k *kit, s *txnsession.Session) { require.NoError(k, s.Close(k.Ctx())) }},
		{"closed, abort lost", txnsession.StateClosed, false, func(k *kit, s *txnsession.Session) { k.closeWithoutAbort(s) }},
		{"closed, commit lost", txnsession.StateClosed, true, func(k *kit, s *txnsession.Session) {
			k.leaveUnresolved(s, faultnet.CutBefore)
			require.NoError(k, s.Close(k.Ctx()))
		}},
		{"fatal", txnsession.StateFatalError, false, func(k *kit, s *txnsession.Session) {
			defer k.inject(kmsg.DescribeTransactions, faultnet.Answer, forever, kerr.TransactionalIDNotFound.Code).Remove()
			fail(k, s, kerr.InvalidProducerIDMapping)
		}},
	}
	eachAnd28(t, func(t *testing.T, k *kit) {
		p := k.pool(1, txnsession.TransactionTimeout(3*time.Minute))
		var want []string
		for _, c := range cases {
			if k.before30 && c.state == txnsession.StateFatalError {
				continue // only DescribeTransactions can report that the ID is forgotten
			}
			t.Log(c.name)
			s := k.acquireOpen(p, c.name)
			c.leave(k, s)
			require.Equal(t, c.state, s.State())
			p.Release(s)
			require.Eventually(t, func() bool { return k.describe("p-0").State != "Ongoing" },
				30*time.Second, 10*time.Millisecond, "the transaction ends without another Acquire")
			if c.committed {
				want = append(want, c.name)
			}
		}
		k.commitNext(k.acquire(p), "last")
		require.Equal(t, append(want, "last"), k.committed())
		if k.before30 {
			return // describe has no timeout there
		}
		requireTagged(t, 3*time.Minute, k.describe("p-0").TimeoutMillis) // a replacement has the pool's options
	})
}

// closeWithoutAbort closes a session whose abort never arrives.
func (k *kit) closeWithoutAbort(s *txnsession.Session) {
	k.Helper()
	cut := k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0)
	defer cut.Remove()
	require.Error(k, s.Close(k.until(cut, 2)))
}

func TestPoolCloseRepeatsALostAbort(t *testing.T) {
	eachAnd28(t, func(t *testing.T, k *kit) {
		p := k.pool(1, txnsession.TransactionTimeout(3*time.Minute))
		s := k.acquireOpen(p, "aborted")
		k.closeWithoutAbort(s)
		p.Release(s)
		require.NoError(t, p.Close(k.Ctx()))
		require.Eventually(t, func() bool { return k.describe("p-0").State != "Ongoing" }, 30*time.Second, 10*time.Millisecond)
		require.Empty(t, k.committed())
	})
}

func TestPoolCloseReportsARejectedAbortOnlyIfSomethingMayBeOpenOnOldKafka(t *testing.T) {
	for rejection, want := range map[*kerr.Error]error{
		kerr.TransactionalIDAuthorizationFailed: kerr.TransactionalIDAuthorizationFailed,
		kerr.InvalidTxnState:                    nil,
		kerr.ProducerFenced:                     nil,
	} {
		on28(t, func(t *testing.T, k *kit) {
			p := k.pool(1)
			s := k.acquireOpen(p, "open")
			k.closeWithoutAbort(s)
			rejected := k.inject(kmsg.EndTxn, faultnet.Answer, forever, rejection.Code)
			p.Release(s)
			require.ErrorIs(t, p.Close(k.Ctx()), want, rejection.Message)
			require.Positive(t, rejected.Hits())
		})
	}
}

func TestPoolContinuesIfItsRepeatedAbortIsRejectedOnOldKafka(t *testing.T) {
	on28(t, func(t *testing.T, k *kit) {
		p := k.pool(1, txnsession.TransactionTimeout(10*time.Minute))
		s := k.acquireOpen(p, "aborted")
		k.closeWithoutAbort(s)
		rejected := k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.InvalidTxnState.Code)
		released := time.Now()
		p.Release(s)
		k.commitNext(k.acquire(p), "next")
		require.Less(t, time.Since(released), 10*time.Second, "on the bubble's clock")
		require.Positive(t, rejected.Hits())
		require.Equal(t, []string{"next"}, k.committed())
	})
}

func TestPoolReplacesSessionClosedAfterRelease(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquire(p)
		p.Release(s)
		require.NoError(t, s.Close(k.Ctx()))
		require.NotSame(t, s, k.acquire(p))
	})
}

func TestPoolLeavesPreparedTransactionToItsCommitter(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		why := "its prepared transaction is open"
		var opts []txnsession.Opt
		if k.before30 {
			why = "its last transaction is not yet known to have ended"
			opts = append(opts, txnsession.AllowResumeOldRules())
		}
		p := k.pool(1)
		for _, how := range []string{"released", "closed and released", "pool closed"} {
			s := k.acquireOpen(p, how)
			stored, err := s.Prepare(k.Ctx())
			require.NoError(t, err)
			if how == "closed and released" {
				require.NoError(t, s.Close(k.Ctx()))
			}
			p.Release(s)
			require.EventuallyWithT(t, func(t *assert.CollectT) {
				_, err := p.Acquire(ended())
				require.ErrorContains(t, err, why)
			}, 30*time.Second, time.Millisecond)
			if how == "pool closed" {
				require.NoError(t, p.Close(k.Ctx()))
			}
			r, err := txnsession.ResumePrepared(k.nc, stored, opts...)
			require.NoError(t, err)
			require.NoError(t, r.Commit(k.Ctx()))
		}
		require.Len(t, k.committed(), 3)
	})
}

func TestPoolWaitsForRunningPrepareAndItsTimeout(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1, txnsession.TransactionTimeout(10*time.Second))
		s, flushed := k.acquireOpen(p, "a"), make(chan error)
		_, err := s.Enlist(&part{flush: func(context.Context) error { return <-flushed }}, txnsession.PhaseWork)
		require.NoError(t, err)
		prepared := queue(k.Ctx(), func(ctx context.Context) error {
			_, err := s.Prepare(ctx)
			return err
		})
		p.Release(s)
		synctest.Wait()
		close(flushed)
		require.NoError(t, <-prepared)
		k.acquire(p)
		require.Zero(t, k.Requests(kmsg.EndTxn))
	})
}

func TestPoolDoesNotFenceItsSuccessor(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		for _, how := range []string{"fenced", "open", "prepared", "closed", "abort lost"} {
			t.Log(how)
			p := k.pool(2)
			s, other := k.acquireOpen(p, "old"), k.acquire(p)
			switch how {
			case "prepared":
				_, err := s.Prepare(k.Ctx())
				require.NoError(t, err)
			case "abort lost":
				k.closeWithoutAbort(s)
			case "closed":
				require.NoError(t, s.Close(k.Ctx()))
			}
			next := k.takeOver("p-0")
			require.NoError(t, next.Begin(k.Ctx()))
			require.NoError(t, k.writer(next).write(0, how))
			if how == "fenced" {
				require.True(t, k.reportsTakeover(s.Commit(k.Ctx())))
			}
			for _, s := range []*txnsession.Session{s, other} {
				p.Release(s)
				_, err := p.Acquire(k.Ctx())
				require.True(t, k.reportsTakeover(err), "%v", err)
			}
			require.NoError(t, p.Close(k.Ctx()))
			require.NoError(t, next.Commit(k.Ctx()))
		}
		require.Equal(t, []string{"fenced", "open", "prepared", "closed", "abort lost"}, k.committed())
	})
}

func TestPoolDoesNotFenceSuccessorThatComesDuringReplacement(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquire(p)
		require.NoError(t, s.Close(k.Ctx()))
		held := k.inject(kmsg.InitProducerID, faultnet.DelayRequest, 1, 0)
		p.Release(s)
		require.NoError(t, held.WaitHits(k.Ctx(), 1))
		next := k.takeOver("p-0")
		held.Release()
		_, err := p.Acquire(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		k.commitNext(next, "a")
	})
}

func TestPoolSaysWhyItCannotRestoreAndKeepsTrying(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquire(p)
		require.NoError(t, s.Close(k.Ctx()))
		denied := k.inject(kmsg.InitProducerID, faultnet.Answer, forever, kerr.TransactionalIDAuthorizationFailed.Code)
		p.Release(s)
		_, err := p.Acquire(k.Within(10 * time.Second))
		require.ErrorContains(t, err, "p-0 is not ready: initialize: missing WRITE ACL on the transactional ID")
		require.Less(t, denied.Hits(), 30, "the pool backs off")
		denied.Remove()
		k.commitNext(k.acquire(p), "a")
	})
}

func TestPoolDoesNotAdoptAnEpochThatMayBeASuccessors(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquire(p)
		cut := k.inject(kmsg.InitProducerID, faultnet.CutBefore, forever, 0)
		require.Error(t, s.Initialize(k.until(cut, 2)))
		cut.Remove()
		next := k.takeOver("p-0")
		p.Release(s)
		_, err := p.Acquire(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		k.commitNext(next, "a")
	})
}

func TestPoolDoesNotAbortWhatFollowsItsPreparedTransaction(t *testing.T) {
	t.Parallel()
	embedded(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquireOpen(p, "a")
		stored, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		require.NoError(t, k.resume(stored).Abort(k.Ctx()))
		next := k.takeOver("p-0")
		require.NoError(t, next.Begin(k.Ctx()))
		require.NoError(t, k.writer(next).write(0, "b"))
		p.Release(s)
		_, err = p.Acquire(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		require.NoError(t, next.Commit(k.Ctx()))
	})
}

func TestPoolContinuesAfterAPreparedTransactionTimedOut(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		p := k.pool(1, txnsession.TransactionTimeout(2*time.Second))
		s := k.acquireOpen(p, "a")
		_, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		if k.before30 {
			k.timeOut(s)
			p.Release(s)
			_, err = p.Acquire(k.Ctx())
			require.True(t, isOwnerUnknown(err), "%v", err)
			return
		}
		p.Release(s)
		require.Greater(t, k.acquire(p).ProducerEpoch(), s.ProducerEpoch())
	})
}

func TestPoolDoesNotTakeAForgottenIDFromASuccessor(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquire(p)
		require.NoError(t, s.Close(k.Ctx()))
		forgotten := k.inject(kmsg.DescribeTransactions, faultnet.Answer, forever, kerr.TransactionalIDNotFound.Code)
		denied := k.inject(kmsg.InitProducerID, faultnet.Answer, forever, kerr.TransactionalIDAuthorizationFailed.Code)
		p.Release(s)
		require.NoError(t, denied.WaitHits(k.Ctx(), 10))
		synctest.Wait()
		forgotten.Remove()
		denied.Remove()
		next := k.takeOver("p-0")
		_, err := p.Acquire(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		k.commitNext(next, "a")
	})
}

// The pool relies on this when an idle ID has expired.
func TestUnknownIDAcceptsAnyIdentity(t *testing.T) {
	each(t, func(t *testing.T, k *kit) {
		req := kmsg.NewPtrInitProducerIDRequest()
		req.TransactionalID, req.TransactionTimeoutMillis = new(k.id("expired")), 10_000
		req.ProducerID, req.ProducerEpoch = 123_456_789, 7
		resp, err := req.RequestWith(k.Ctx(), k.raw)
		require.NoError(t, err)
		require.NoError(t, kerr.ErrorForCode(resp.ErrorCode))
	})
}

func TestPoolCloseRepeatsTheCommitOfAClosedSession(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquireOpen(p, "a")
		k.leaveUnresolved(s, faultnet.CutBefore)
		require.NoError(t, s.Close(k.Ctx()))
		p.Release(s)
		require.NoError(t, p.Close(k.Ctx()))
		require.Contains(t, k.describe("p-0").State, "Commit")
	})
}

func TestPoolCloseReportsATransactionThatStaysOpen(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquireOpen(p, "a")
		k.leaveUnresolved(s, faultnet.CutBefore)
		k.inject(kmsg.EndTxn, faultnet.Answer, forever, kerr.TransactionalIDAuthorizationFailed.Code)
		p.Release(s)
		require.ErrorIs(t, p.Close(k.Ctx()), kerr.TransactionalIDAuthorizationFailed)
	})
}

// The pool repeats a commit that may have been sent, but must not send one that a participant can still veto.
func TestPoolDoesNotCommitBeforeAParticipantHasVerified(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		s := k.acquireOpen(p, "vetoed")
		verifying, veto := make(chan struct{}), make(chan error)
		_, err := s.Enlist(&part{flush: func(context.Context) error {
			close(verifying)
			return <-veto
		}}, txnsession.PhaseVerify)
		require.NoError(t, err)
		result := make(chan error)
		go func() { result <- s.Commit(k.Ctx()) }()
		<-verifying
		ctx, cancel := context.WithTimeout(k.Ctx(), time.Second)
		defer cancel()
		require.Error(t, s.Close(ctx))
		p.Release(s)
		idleFor(5 * time.Second)
		veto <- kerr.InvalidRecord
		require.Error(t, <-result)
		k.commitNext(k.acquire(p), "next")
		require.Equal(t, []string{"next"}, k.committed())
	})
}
