package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// bare returns what a writer hands off if it stores only a producer ID and an epoch.
func bare(s *txnsession.Session) txnsession.PreparedTxn {
	return txnsession.PreparedTxn{
		TransactionalID: s.TransactionalID(), ProducerID: s.ProducerID(), ProducerEpoch: s.ProducerEpoch(), TransactionVersion: -1,
	}
}

const hasNoRecords = "WARN a resumed transaction has no records"

func TestResumeDoesNotReportThePreviousTransaction(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		log := k.withLog()
		s := k.ready("id")
		before := s.ProducerEpoch()
		k.commitNext(s, "first")
		if s.ProducerEpoch() == before {
			t.Skip("before TV2, an identity alone cannot be resumed")
		}
		require.NoError(t, s.Begin(k.Ctx()))

		for _, version := range []int16{-1, 2} {
			handed := bare(s)
			handed.TransactionVersion = version
			resumed := k.resume(handed)
			verdict, _ := k.outcome(resumed)
			require.Equal(t, txnsession.Nothing, verdict)
			require.NoError(t, resumed.Commit(k.Ctx()))
			verdict, _ = k.outcome(resumed)
			require.Equal(t, txnsession.Nothing, verdict)

			verdict, err := k.resume(handed).Complete(k.Ctx(), handed)
			require.NoError(t, err)
			require.Equal(t, txnsession.Nothing, verdict)
		}
		require.NotEmpty(t, log.Lines(hasNoRecords))
		require.NoError(t, k.resume(bare(s)).Abort(k.Ctx()), "nothing of this epoch is committed")
	})
}

// An older client leaves the coordinator in the same state as the previous transaction did.
func TestResumeReportsACommitOfAnOlderClient(t *testing.T) {
	for name, work := range map[string]func(*kit, *txnsession.Session) error{
		"records":      func(k *kit, s *txnsession.Session) error { return k.writer(s).write(1, "second") },
		"only offsets": func(k *kit, s *txnsession.Session) error { return k.sendOffsets(k.Ctx(), s) },
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				log := k.withLog()
				s := k.ready("id")
				k.commitNext(s, "first")
				bubble.Pass(time.Second)
				require.NoError(t, s.Begin(k.Ctx()))
				require.NoError(t, work(k, s))
				handed := bare(s)

				end := kmsg.NewPtrEndTxnRequest()
				end.TransactionalID, end.ProducerID, end.ProducerEpoch, end.Commit = handed.TransactionalID, handed.ProducerID, handed.ProducerEpoch, true
				resp, err := end.RequestWith(k.Ctx(), k.kgo(kgo.MaxVersions(kversion.V3_7_0())))
				require.NoError(t, err)
				require.Zero(t, resp.ErrorCode)

				verdict, _ := k.outcome(k.resume(handed))
				require.Equal(t, txnsession.Committed, verdict)
				require.Empty(t, log.Lines(hasNoRecords))
			})
		})
	}
}

func TestCompleteFailsForAStoredTransactionThatWasAborted(t *testing.T) {
	const warning = "WARN Complete has no transaction to end"
	onTV2(t, func(t *testing.T, k *kit) {
		log := k.withLog()
		_, committed := k.prepared("id", "committed")
		require.NoError(t, k.resume(committed).Commit(k.Ctx()))
		_, lost := k.prepared("id", "lost")

		s := k.session("id")
		_, err := s.Complete(k.Ctx(), lost)
		require.ErrorIs(t, err, txnsession.ErrState)
		require.ErrorContains(t, err, "ResumePrepared")
		require.NotContains(t, err.Error(), "Initialize")

		require.NoError(t, s.Initialize(k.Ctx()))
		for stored, want := range map[txnsession.PreparedTxn]txnsession.Verdict{committed: txnsession.Committed, {}: txnsession.Nothing} {
			verdict, err := s.Complete(k.Ctx(), stored)
			require.NoError(t, err)
			require.Equal(t, want, verdict)
		}
		require.Empty(t, log.Lines(warning))

		resumed := k.resume(lost)
		require.Error(t, resumed.Commit(k.Ctx()))
		for _, s := range []*txnsession.Session{s, resumed} {
			verdict, err := s.Complete(k.Ctx(), lost)
			require.True(t, txnsession.IsNotCommitted(err), "%v", err)
			require.Equal(t, txnsession.Aborted, verdict)
		}
		require.Empty(t, log.Lines(warning))

		bare := txnsession.PreparedTxn{TransactionalID: "id", ProducerID: committed.ProducerID, ProducerEpoch: committed.ProducerEpoch}
		verdict, err := s.Complete(k.Ctx(), bare)
		require.NoError(t, err)
		require.Equal(t, txnsession.Unknown, verdict)
		require.Len(t, log.Lines(warning), 1)
		require.NoError(t, s.Begin(k.Ctx()), "the session is still ready")
	})
}

func TestDoLeavesAPreparedTransactionToItsCommitter(t *testing.T) {
	const warning = "WARN Do has failed after Prepare"
	onTV2(t, func(t *testing.T, k *kit) {
		log := k.withLog()
		p := k.pool(2)
		var saved txnsession.PreparedTxn
		prepareThen := func(value string, last func(context.Context, *txnsession.Session) error) error {
			return p.Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) (err error) {
				k.produceTo(ctx, s, value)
				saved, err = s.Prepare(ctx)
				require.NoError(t, err)
				return last(ctx, s)
			})
		}
		require.NoError(t, prepareThen("committed by Do", func(context.Context, *txnsession.Session) error { return nil }))
		require.Same(t, errDeclined, prepareThen("aborted", func(ctx context.Context, s *txnsession.Session) error {
			require.NoError(t, s.Abort(ctx))
			return errDeclined
		}))
		require.Empty(t, log.Lines(warning))

		err := prepareThen("saved", func(context.Context, *txnsession.Session) error { return errDeclined })
		require.ErrorIs(t, err, errDeclined)
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.Len(t, log.Lines(warning), 1)

		bubble.Pass(10 * time.Second)
		require.NoError(t, k.resume(saved).Commit(k.Ctx()))
		require.Equal(t, []string{"committed by Do", "saved"}, k.committed())
	})
}

func TestRecoveryLogsItsWaitForTheWitness(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		log := k.withLog()
		_, saved := k.prepared("id", "order")
		require.NoError(t, k.resume(saved).Commit(k.Ctx()))
		k.commitNext(k.takeOver("id"), "later")
		leaderless := k.inject(kmsg.Fetch, faultnet.Answer, forever, kerr.NotLeaderForPartition.Code)
		time.AfterFunc(30*time.Second, leaderless.Remove)

		require.NoError(t, k.resume(saved).Commit(k.Ctx()))
		require.Len(t, log.Lines("still waiting for the leader of a partition that has a transaction's outcome"), 1)
	})
}

// prepareBatch is a snippet of docs/two-phase-commit.md.
func prepareBatch(ctx context.Context, pool *txnsession.Pool, records []*kgo.Record) (txnsession.PreparedTxn, error) {
	return pool.Prepare(ctx, func(ctx context.Context, session *txnsession.Session) error {
		p, err := producer.For(session)
		if err != nil {
			return err
		}
		for _, r := range records {
			p.Produce(ctx, r, nil) // Prepare reports a failure
		}
		return nil
	})
}

// docs/two-phase-commit.md advises a retry after an error of Pool.Prepare.
func TestBatchThatIsPreparedAgainAfterAnErrorIsCommittedOnce(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		ctx := e.Within(time.Minute)
		pool, err := txnsession.NewPool(e.Client, "writer", 1, txnsession.TransactionTimeout(10*time.Minute))
		require.NoError(t, err)
		require.NoError(t, pool.Initialize(ctx))
		tooLarge := &kgo.Record{Topic: "orders", Value: make([]byte, 2<<20)}
		_, err = prepareBatch(ctx, pool, []*kgo.Record{bubble.Order("tea"), tooLarge})
		require.Error(t, err)

		saved, err := prepareBatch(ctx, pool, []*kgo.Record{bubble.Order("tea")})
		require.NoError(t, err)
		require.NoError(t, pool.Close(ctx))
		e.RequireOrders("")
		require.NoError(t, resume(ctx, e.Client, saved))
		e.RequireOrders("tea")
	})
}

// prepareRecords is a snippet of docs/reference/prepared-transactions.md.
func prepareRecords(ctx context.Context, nc *netclient.Client, id string, records []*kgo.Record) (txnsession.PreparedTxn, error) {
	var none txnsession.PreparedTxn
	session, err := txnsession.New(nc, id, txnsession.TransactionTimeout(10*time.Minute))
	if err != nil {
		return none, err
	}
	defer session.Close(ctx) // aborts the transaction unless it is prepared
	p, err := producer.New(session)
	if err != nil {
		return none, err
	}
	if err := session.Initialize(ctx); err != nil { // aborts the ID's open transaction, even a prepared one
		return none, err
	}
	if err := session.Begin(ctx); err != nil {
		return none, err
	}
	for _, r := range records {
		p.Produce(ctx, r, nil) // Prepare reports a failure
	}
	return session.Prepare(ctx)
}

// crashAfterPrepare leaves a prepared transaction whose one record is its ID.
func crashAfterPrepare(e *bubble.Env, id string, opts ...txnsession.Opt) txnsession.PreparedTxn {
	session := e.Initialized(id, opts...)
	e.Begin(session, id)
	prepared, err := session.Prepare(e.T.Context())
	require.NoError(e.T, err)
	require.NoError(e.T, session.Close(e.T.Context()))
	return prepared
}

// docs/two-phase-commit.md advises committing a saved transaction before its ID is initialized again.
func TestSavedTransactionIsCommittedBeforeItsIDIsInitialized(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		saved, err := prepareRecords(t.Context(), e.Client, "writer", []*kgo.Record{bubble.Order("tea")})
		require.NoError(t, err)
		if isFollowed {
			require.NoError(t, resume(t.Context(), e.Client, saved))
		}
		_, err = prepareRecords(t.Context(), e.Client, "writer", []*kgo.Record{bubble.Order("cake")})
		require.NoError(t, err)
		require.Equal(t, !isFollowed, txnsession.IsNotCommitted(resume(t.Context(), e.Client, saved)))
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", ""))
	})
}

// docs/two-phase-commit.md advises calling Commit even if another process has committed.
func TestWriterWithoutAPoolAlsoCommitsOnItsOwnSession(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		session := e.Initialized("writer")
		e.Begin(session, "tea")
		saved, err := session.Prepare(t.Context())
		require.NoError(t, err)
		require.NoError(t, resume(t.Context(), e.Client, saved))
		if isFollowed {
			require.NoError(t, session.Commit(t.Context()))
		}
		require.Equal(t, isFollowed, session.Begin(t.Context()) == nil)
		e.RequireOrders("tea")
	})
}

// docs/reference/prepared-transactions.md advises calling Prepare before reading the identity.
func TestIdentityThatIsReadWithoutPrepareCommitsAPart(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		session := e.Initialized("writer")
		p := e.Begin(session, "tea")
		p.Produce(t.Context(), &kgo.Record{Value: make([]byte, 2<<20)}, nil)
		var err error
		if isFollowed {
			_, err = session.Prepare(t.Context())
		} else {
			err = p.Flush(t.Context())
		}
		if err == nil {
			require.NoError(t, resumeFromEpoch(t.Context(), e.Client, "writer", session.ProducerID(), session.ProducerEpoch()))
		}
		e.RequireOrders(bubble.IfFollowed(isFollowed, "", "tea"))
	})
}
