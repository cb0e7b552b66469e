package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The commit was applied, its response was lost, another owner took over, and the commit is
// retried. The marker after the witness shows the outcome. Without a witness it is
// unknown.
func TestOutcomeAfterAnotherOwnerCame(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		for id, committed := range map[string]bool{"committed": true, "aborted": false} {
			_, p := k.prepared(id, id)
			if committed {
				require.NoError(t, k.resume(p).Commit(k.Ctx()))
			}
			k.takeOver(id)
			rejected := k.inject(kmsg.EndTxn, faultnet.Answer, forever, kerr.ProducerFenced.Code)

			r := k.resume(p)
			err := r.Commit(k.Ctx())
			verdict, evidence := k.outcome(r)
			require.Equal(t, "marker", evidence.Source)
			if committed {
				require.NoError(t, err)
				require.Equal(t, txnsession.Committed, verdict)
			} else {
				require.True(t, txnsession.IsNotCommitted(err), "%v", err)
				require.Equal(t, !k.old, txnsession.IsFenced(err), "%v", err)
				require.Equal(t, txnsession.Aborted, verdict)
			}
			require.Equal(t, txnsession.StateClosed, r.State())

			p.Witness = txnsession.Witness{}
			r = k.resume(p)
			err = r.Commit(k.Ctx())
			require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
			verdict, evidence = k.outcome(r)
			require.Equal(t, txnsession.Unknown, verdict)
			require.NotEmpty(t, evidence.Text)
			rejected.Remove()
		}
		require.Equal(t, []string{"committed"}, k.committed())
	})
}

func TestOutcomeInEachState(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		want := func(s *txnsession.Session, v txnsession.Verdict, source string) {
			t.Helper()
			verdict, evidence := k.outcome(s)
			require.Equal(t, v, verdict, "%+v", evidence)
			require.Equal(t, source, evidence.Source, "%+v", evidence)
		}
		s := k.session("id")
		want(s, txnsession.Nothing, "none")
		require.NoError(t, s.Initialize(k.Ctx()))
		w := k.writer(s)
		begin := func() {
			require.NoError(t, s.Begin(k.Ctx()))
			want(s, txnsession.Open, "none")
			require.NoError(t, w.write(0, "r"))
			want(s, txnsession.Open, "describe")
		}
		begin()
		require.NoError(t, s.Commit(k.Ctx()))
		want(s, txnsession.Committed, "answer")
		begin()
		require.NoError(t, s.Abort(k.Ctx()))
		want(s, txnsession.Aborted, "answer")
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, s.Commit(k.Ctx()))
		want(s, txnsession.Nothing, "answer")

		begin()
		p, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		r := k.resume(p)
		want(r, txnsession.Open, "describe")
		require.NoError(t, r.Commit(k.Ctx()))
		want(s, txnsession.Committed, "describe")
		for state, v := range map[string]txnsession.Verdict{
			"PrepareCommit": txnsession.Committed, "PrepareAbort": txnsession.Aborted, "CompleteAbort": txnsession.Aborted,
		} {
			described := k.state("id", state, p.ProducerID, p.ProducerEpoch+1)
			want(s, v, "describe")
			described.Remove()
			// At another epoch, or another producer ID, it is another transaction.
			for _, other := range []txnsession.PreparedTxn{{ProducerID: p.ProducerID, ProducerEpoch: p.ProducerEpoch + 2}, {ProducerID: p.ProducerID + 1}} {
				described = k.state("id", state, other.ProducerID, other.ProducerEpoch)
				want(s, txnsession.Committed, "marker")
				described.Remove()
			}
		}
		// The writer makes the same call, learns its next epoch and continues.
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
	})
}

// Outcome names the missing ACLs and does not guess.
func TestOutcomeWithoutACLs(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		_, p := k.prepared("id", "r")
		k.inject(kmsg.DescribeTransactions, faultnet.Answer, forever, kerr.TransactionalIDAuthorizationFailed.Code)
		k.inject(kmsg.Fetch, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
		verdict, evidence := k.outcome(k.resume(p))
		require.Equal(t, txnsession.Unknown, verdict)
		require.Contains(t, evidence.Text, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED")
		require.Contains(t, evidence.Text, "TOPIC_AUTHORIZATION_FAILED")
	})
}

// An interrupted marker search does not mean that the outcome is lost: the next call
// finds it.
func TestInterruptedSearchForTheMarker(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		_, p := k.prepared("id", "r")
		require.NoError(t, k.resume(p).Commit(k.Ctx()))
		k.takeOver("id")
		held := k.inject(kmsg.Fetch, faultnet.Delay, forever, 0)
		r := k.resume(p)
		err := r.Commit(k.until(held, 1))
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.NotErrorIs(t, err, txnsession.ErrOutcomeLost)
		_, err = r.Outcome(k.until(held, held.Hits()+1))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		held.Remove()
		require.NoError(t, r.Commit(k.Ctx()))
	})
}

// The marker may be far behind the witness, in another piece of the log, and after the markers
// of others.
func TestMarkerFarBehindTheWitness(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		_, p := k.prepared("id", "r")
		k.commitNext(k.ready("other"), "x")
		for range 4 {
			k.produceOutside(k.Topic, 0, string(make([]byte, 500_000)))
		}
		require.NoError(t, k.resume(p).Commit(k.Ctx()))
		k.takeOver("id")
		verdict, evidence := k.outcome(k.resume(p))
		require.Equal(t, txnsession.Committed, verdict, "%+v", evidence)
		require.Equal(t, "marker", evidence.Source)
		require.Greater(t, k.Requests(kmsg.Fetch), 1)
	})
}

// Before TV2 all transactions have the same epoch. What the coordinator says before the
// first work of one has reached it is about the transaction before, also if the session knows of
// that work by the time it reads the response.
func TestOutcomeWhileTheFirstWorkArrives(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "one")
		require.NoError(t, s.Commit(k.Ctx()))
		k.AwaitMarkers()
		require.NoError(t, s.Begin(k.Ctx()))
		txn, err := s.Enlist(&part{}, txnsession.PhaseSend)
		require.NoError(t, err)
		busy := k.inject(kmsg.AddPartitionsToTxn, faultnet.Answer, forever, kerr.NotCoordinator.Code)
		_, err = txn.Own(k.until(busy, 1), topic, [16]byte{}, 0)
		require.Error(t, err)

		held := k.inject(kmsg.DescribeTransactions, faultnet.Delay, 1, 0)
		outcome := make(chan txnsession.Outcome, 1)
		go func() {
			out, _ := s.Outcome(k.Ctx())
			outcome <- out
		}()
		require.NoError(t, held.WaitApplied(k.Ctx()))
		txn.Advance(topic, [16]byte{}, 0, 1) // the work has reached the coordinator
		held.Release()
		require.Equal(t, txnsession.Unknown, (<-outcome).Verdict)
	})
}

// A coordinator that has just lost its partition responds from stale state, about the
// previous transaction. After a commit without a response its rejection proves nothing.
func TestStaleRejectionProvesNothing(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		require.NoError(t, k.sendOffsets(k.Ctx(), s)) // no record, and so no witness
		k.inject(kmsg.EndTxn, faultnet.CutAfter, 1, 0)
		k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.InvalidTxnState.Code)
		k.state("id", "CompleteCommit", s.ProducerID(), s.ProducerEpoch())
		err := s.Commit(k.Ctx())
		require.False(t, txnsession.IsNotCommitted(err), "%v", err)
	})
}

// The search does not wait for a deleted topic as for one that is being made.
func TestOutcomeOfADeletedTopic(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, p := k.prepared("id", "r")
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, s.Initialize(k.Ctx())) // the coordinator forgets the commit
		_, err := kadm.NewClient(k.raw).DeleteTopics(k.Ctx(), topic)
		require.NoError(t, err)
		began := time.Now()
		verdict, _ := k.outcome(k.resume(p))
		require.Equal(t, txnsession.Unknown, verdict)
		require.Less(t, time.Since(began), 2*time.Second)
	})
}

// Outcome still works after Close, also if the session had a connection of its own.
func TestOutcomeAfterClose(t *testing.T) {
	for name, opts := range map[string][]txnsession.Opt{"shared": nil, "own connection": {txnsession.OwnConnection()}} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				s, _ := k.open("id", "r", opts...)
				k.leaveUnresolved(s, faultnet.CutAfter)
				require.NoError(t, s.Close(k.Ctx()))
				verdict, _ := k.outcome(s)
				require.Equal(t, txnsession.Committed, verdict)
			})
		})
	}
}

// If Commit cannot determine the outcome, it says so at each call, even after Close.
func TestUnknownStaysUnknown(t *testing.T) {
	for name, lose := range map[string]func(*kit) *txnsession.Session{
		"the netclient is closed": func(k *kit) *txnsession.Session {
			s, _ := k.open("id", "r")
			k.leaveUnresolved(s, faultnet.CutAfter)
			k.nc.Close()
			return s
		},
		"the coordinator has forgotten": func(k *kit) *txnsession.Session {
			_, p := k.prepared("id", "r")
			p.Witness = txnsession.Witness{}
			k.inject(kmsg.EndTxn, faultnet.Answer, forever, kerr.InvalidProducerIDMapping.Code)
			k.inject(kmsg.DescribeTransactions, faultnet.Answer, forever, kerr.TransactionalIDNotFound.Code)
			return k.resume(p)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				s := lose(k)
				for range 3 {
					err := s.Commit(k.Ctx())
					require.True(t, txnsession.IsOutcomeUnknown(err) && !txnsession.IsNotCommitted(err), "%v", err)
				}
				require.NoError(t, s.Close(k.Ctx()))
				require.True(t, txnsession.IsOutcomeUnknown(s.Commit(k.Ctx())))
			})
		})
	}
}

// The coordinator has forgotten the ID, and the context is canceled before the marker is found. The
// outcome is not lost: the next Commit finds it.
func TestSearchForTheMarkerIsInterrupted(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		_, p := k.prepared("id", "a")
		require.NoError(t, k.resume(p).Commit(k.Ctx()))
		forgotten := kerr.TransactionalIDNotFound.Code
		k.inject(kmsg.EndTxn, faultnet.Answer, forever, forgotten)
		k.inject(kmsg.DescribeTransactions, faultnet.Answer, forever, forgotten)
		s := k.resume(p)
		slow := k.inject(kmsg.Fetch, faultnet.Delay, forever, 0)
		err := s.Commit(k.until(slow, 1))
		require.True(t, txnsession.IsOutcomeUnknown(err) && !txnsession.IsFatal(err), "%v", err)
		slow.Remove()
		require.NoError(t, s.Commit(k.Ctx()))
	})
}

func verdictOf(e *bubble.Env, session *txnsession.Session) txnsession.Verdict {
	outcome, err := session.Outcome(e.T.Context())
	require.NoError(e.T, err)
	return outcome.Verdict
}

// docs/reference/errors.md advises redoing the work if the verdict is Aborted.
func TestOutcomeOfAFencedSessionSaysWhetherToRedoTheWork(t *testing.T) {
	for fault, want := range map[txntest.Action]txnsession.Verdict{txntest.CutAfter: txnsession.Committed, txntest.CutBefore: txnsession.Aborted} {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			session := openSession(e)
			require.True(t, txnsession.IsOutcomeUnknown(situation{endTxnFault: fault}.call(e, session, commitCall)))
			takeOver(e, session)

			verdict := verdictOf(e, session)
			require.Equal(t, want, verdict)
			if verdict == txnsession.Aborted {
				e.Write("tea")
			}
			e.RequireCommitted("orders", "tea")
		})
	}
}
