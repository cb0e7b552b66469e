package txnsession_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Before TV2 all transactions have the same epoch. A commit of an earlier transaction
// that is repeated must not commit a later one.
func TestResumedCommitLeavesTheNextTransactionOpen(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, p := k.prepared("id", "first")
		require.Equal(t, k.old && !k.before30, p.StartMillis != 0)
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, k.writer(s).write(0, "next"))
		require.NoError(t, k.resume(p).Commit(k.Ctx()), "the marker after the witness shows that the first was committed")
		if k.old {
			p.StartMillis = 0
			err := k.resume(p).Commit(k.Ctx())
			require.ErrorIs(t, err, txnsession.ErrTransactionVersion)
		}
		require.Equal(t, "Ongoing", k.describe("id").State)
		require.Equal(t, []string{"first"}, k.committed())
	})
}

// Under TV2 the epoch identifies the transaction. Without a witness, a commit
// of an earlier one cannot determine its outcome.
func TestResumedCommitWithoutAWitness(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, p := k.prepared("id", "first")
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, k.writer(s).write(0, "next"))
		p.Witness = txnsession.Witness{}
		err := k.resume(p).Commit(k.Ctx())
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.Equal(t, []string{"first"}, k.committed())
	})
}

// betweenTries runs once, when the first EndTxn is going to be repeated.
type betweenTries struct {
	once sync.Once
	do   func()
}

func (h *betweenTries) OnRetry(r netclient.Retry) {
	if r.Key == int16(kmsg.EndTxn) {
		h.once.Do(h.do)
	}
}

// stored returns the transaction that s has open, as another client's writer would store it:
// that does not initialize between transactions.
func (k *kit) stored(s *txnsession.Session) txnsession.PreparedTxn {
	return txnsession.PreparedTxn{
		TransactionalID: s.TransactionalID(), ProducerID: s.ProducerID(), ProducerEpoch: s.ProducerEpoch(),
		StartMillis: k.describe(s.TransactionalID()).StartTimestamp,
	}
}

// Between two tries of a resumed Commit, or two calls, the writer may have committed the
// transaction itself and begun the next one, with the same epoch before TV2.
func TestResumedCommitLooksAgainBeforeEachTry(t *testing.T) {
	t.Parallel()
	eachBackend(t, func(t *testing.T, b testkit.Backend) {
		if !b.TV0 {
			return // the epoch names the transaction
		}
		for name, fault := range map[string]faultnet.Fault{
			"response lost":   {Action: faultnet.CutAfter},
			"cannot be known": {Action: faultnet.AnswerAfter, Code: kerr.UnknownServerError.Code},
			"busy":            {Action: faultnet.Answer, Code: kerr.ConcurrentTransactions.Code},
			"refused":         {Action: faultnet.Refuse},
			"two calls":       {},
		} {
			t.Run(name, func(t *testing.T) {
				onBackend(t, b, func(t *testing.T, k *kit) {
					s, w := k.open("id", "one")
					p := k.stored(s)
					p.Witness = txnsession.Witness{Topic: k.Topic}
					hook := &betweenTries{do: func() { k.writeNext(s, w) }}
					if name == "two calls" {
						r := k.resume(p)
						busy := k.inject(kmsg.EndTxn, faultnet.Answer, forever, kerr.ConcurrentTransactions.Code)
						require.Error(t, r.Commit(k.until(busy, 3)))
						busy.Remove()
						hook.do()
						require.NoError(t, r.Commit(k.Ctx()))
					} else {
						k.nc = k.client(netclient.WithHooks(hook))
						fault.Key, fault.Node = int16(kmsg.EndTxn), faultnet.Any
						met := k.Net.Inject(fault)
						require.NoError(t, k.resume(p).Commit(k.Ctx()))
						require.Equal(t, 1, met.Hits())
					}
					require.Equal(t, "Ongoing", k.describe("id").State, "the next transaction was committed with the one before")
					require.Equal(t, []string{"one"}, k.committed())
				})
			})
		}
	})
}

// writeNext commits the transaction of s and writes in the next one.
func (k *kit) writeNext(s *txnsession.Session, w *rawWriter) {
	err := errors.Join(s.Commit(k.Ctx()), s.Begin(k.Ctx()))
	k.awaitMillisAfter(time.Now().UnixMilli()) // the two must not begin in the same millisecond
	if err = errors.Join(err, w.write(0, "two")); err != nil {
		k.Error(err)
	}
}

// EndTxn was sent, and the look before the next try finds another transaction. The error must
// not say that nothing was sent.
func TestResumedCommitThatWasSentIsNotNeverSent(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "one")
		p := k.stored(s) // no witness
		hook := &betweenTries{do: func() { k.writeNext(s, w) }}
		k.nc = k.client(netclient.WithHooks(hook))
		r := k.resume(p)
		cut := k.inject(kmsg.EndTxn, faultnet.CutAfter, 1, 0)
		err := r.Commit(k.Ctx())
		require.Equal(t, 1, cut.Hits())
		require.True(t, txnsession.IsOutcomeUnknown(err) && !txnsession.NeverSent(err), "%v", err)
		require.True(t, txnsession.IsOutcomeUnknown(r.Err()))
	})
}

// A resumed session that has found out how the transaction ended is closed, without an error.
func TestResumedCommitAfterTheWriterCameBack(t *testing.T) {
	for name, c := range map[string]struct {
		fault faultnet.Action
		want  func(error) bool
	}{
		"committed": {faultnet.CutAfter, func(err error) bool { return err == nil }},
		"aborted":   {faultnet.CutBefore, txnsession.IsNotCommitted},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				_, p := k.prepared("id", "r")
				r := k.resume(p)
				k.leaveUnresolved(r, c.fault)
				require.True(t, txnsession.IsOutcomeUnknown(r.Err()))
				k.takeOver("id")
				err := r.Commit(k.Ctx())
				require.True(t, c.want(err), "%v", err)
				require.Equal(t, txnsession.StateClosed, r.State())
				require.NoError(t, r.Err())
				err = r.Commit(k.Ctx())
				require.ErrorIs(t, err, txnsession.ErrClosed)
				require.False(t, txnsession.IsOutcomeUnknown(err), "%v", err)
			})
		})
	}
}

// The writer finds that its prepared transaction was aborted elsewhere, and its own Abort is
// interrupted. That forgets neither the outcome nor that Abort may be called again.
func TestInterruptedAbortAfterARejectedCommit(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, p := k.prepared("id", "r")
		require.NoError(t, k.resume(p).Abort(k.Ctx()))
		err := s.Commit(k.Ctx())
		require.True(t, txnsession.IsNotCommitted(err) && txnsession.IsAbortable(err), "%v", err)
		err = s.Abort(ended())
		require.Equal(t, txnsession.StateAbortableError, s.State())
		require.True(t, txnsession.IsNotCommitted(err) && txnsession.IsAbortable(err) && txnsession.NeverSent(err), "%v", err)
		require.NoError(t, s.Abort(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
	})
}

// From transaction.version 2 on, the ID, producer ID and epoch are enough to commit a
// transaction, and to know what became of it.
func TestIdentityAloneIsEnough(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		for name, end := range map[string]func(*txnsession.Session) error{
			"committed": func(s *txnsession.Session) error { return s.Commit(k.Ctx()) },
			"aborted":   func(s *txnsession.Session) error { return s.Abort(k.Ctx()) },
		} {
			s, _ := k.open(name, name)
			bare := txnsession.PreparedTxn{TransactionalID: name, ProducerID: s.ProducerID(), ProducerEpoch: s.ProducerEpoch()}
			require.NoError(t, end(k.resume(bare)))
			resumed, err := txnsession.Resume(k.nc, name, bare.ProducerID, bare.ProducerEpoch)
			require.NoError(t, err)
			for _, r := range []*txnsession.Session{k.resume(bare), resumed} {
				verdict, evidence := k.outcome(r)
				require.Equal(t, name, verdict.String(), evidence.Text)
			}
			require.NoError(t, resumed.Close(k.Ctx()))
		}
		require.Equal(t, []string{"committed"}, k.committed())
		s := k.ready("idle")
		verdict, _ := k.outcome(k.resume(txnsession.PreparedTxn{TransactionalID: "idle", ProducerID: s.ProducerID(), ProducerEpoch: s.ProducerEpoch()}))
		require.Equal(t, txnsession.Nothing, verdict)
	})
}

func TestUnknownOutcomeSaysWhyTheMarkerIsUnreadable(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, p := k.prepared("id", "first")
		require.NoError(t, s.Commit(k.Ctx()))
		k.commitNext(s, "second")
		denied := k.inject(kmsg.Fetch, faultnet.Answer, forever, kerr.TopicAuthorizationFailed.Code)
		err := k.resume(p).Commit(k.Ctx())
		require.Positive(t, denied.Hits())
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.ErrorContains(t, err, "TOPIC_AUTHORIZATION_FAILED")
	})
}

// resume is a snippet of docs/two-phase-commit.md.
func resume(ctx context.Context, nc *netclient.Client, stored txnsession.PreparedTxn) error {
	session, err := txnsession.ResumePrepared(nc, stored)
	if err != nil {
		return err
	}
	defer session.Close(ctx) // sends nothing
	return session.Commit(ctx)
}

// resumeFromEpoch is a snippet of docs/reference/prepared-transactions.md.
func resumeFromEpoch(ctx context.Context, nc *netclient.Client, id string, producerID int64, epoch int16) error {
	session, err := txnsession.Resume(nc, id, producerID, epoch)
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	return session.Commit(ctx)
}

func TestResumedCommitReportsEachOutcome(t *testing.T) {
	for name, end := range map[string]func(context.Context, *netclient.Client, txnsession.PreparedTxn) error{
		"ResumePrepared": resume,
		"Resume": func(ctx context.Context, nc *netclient.Client, p txnsession.PreparedTxn) error {
			return resumeFromEpoch(ctx, nc, p.TransactionalID, p.ProducerID, p.ProducerEpoch)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				prepare := func(id string) txnsession.PreparedTxn {
					txn, err := prepareRecords(t.Context(), e.Client, id, []*kgo.Record{{Topic: "orders", Value: []byte(id)}})
					require.NoError(t, err)
					return txn
				}
				timely := prepare("timely")
				late := prepare("late")

				outage := e.Cut(kmsg.EndTxn, txntest.CutBefore)
				err := end(e.Within(30*time.Second), e.Client, timely)
				require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
				outage.Remove()
				e.RequireCommitted("orders")
				for range 2 {
					require.NoError(t, end(e.Within(30*time.Second), e.Client, timely))
				}

				e.Cluster.Advance(11 * time.Minute)
				err = end(e.Within(30*time.Second), e.Client, late)
				require.True(t, txnsession.IsNotCommitted(err), "%v", err)
				e.RequireCommitted("orders", "timely")
			})
		})
	}
}

// The first recovery commits and initializes, and dies before its next checkpoint.
// docs/reference/prepared-transactions.md advises saving the whole PreparedTxn.
func TestSecondRecoveryFromACheckpointNeedsTheWholePreparedTxn(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		saved := crashAfterPrepare(e, "tea")
		commitCheckpoint := func() error {
			if isFollowed {
				return resume(e.Within(time.Minute), e.Client, saved)
			}
			return resumeFromEpoch(e.Within(time.Minute), e.Client, saved.TransactionalID, saved.ProducerID, saved.ProducerEpoch)
		}
		require.NoError(t, commitCheckpoint())
		e.Initialized(saved.TransactionalID)
		require.ErrorIs(t, commitCheckpoint(), bubble.IfFollowed(isFollowed, nil, txnsession.ErrOutcomeLost))
		e.RequireOrders("tea")
	})
}

// docs/reference/prepared-transactions.md advises stopping an older client first.
func TestResumeCommitsTheLaterTransactionOfAnOlderClientThatStillRuns(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		ctx := e.Within(time.Minute)
		older, err := kgo.NewClient(append(e.Cluster.Opts(), kgo.TransactionalID("flink"), kgo.MaxVersions(kversion.V3_9_0()))...)
		require.NoError(t, err)
		defer older.Close()
		require.NoError(t, older.BeginTransaction())
		require.NoError(t, older.ProduceSync(ctx, bubble.Order("saved")).FirstErr())
		producerID, epoch, err := older.ProducerID(ctx)
		require.NoError(t, err)
		if !isFollowed {
			require.NoError(t, older.EndTransaction(ctx, kgo.TryCommit))
			require.NoError(t, older.BeginTransaction())
			require.NoError(t, older.ProduceSync(ctx, bubble.Order("unfinished")).FirstErr())
		}
		require.NoError(t, resumeFromEpoch(ctx, e.Client, "flink", producerID, epoch))
		e.RequireOrders(bubble.IfFollowed(isFollowed, "saved", "saved unfinished"))
	})
}
