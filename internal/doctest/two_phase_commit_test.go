package doctest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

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

func resumeFromEpoch(ctx context.Context, nc *netclient.Client, id string, producerID int64, epoch int16) error {
	session, err := txnsession.Resume(nc, id, producerID, epoch)
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	return session.Commit(ctx)
}

func resume(ctx context.Context, nc *netclient.Client, stored txnsession.PreparedTxn) error {
	session, err := txnsession.ResumePrepared(nc, stored)
	if err != nil {
		return err
	}
	defer session.Close(ctx) // sends nothing
	return session.Commit(ctx)
}

var errNeedsRecovery = errors.New("close the session and recover")

func bothOrNeither(ctx context.Context, db *sql.DB, session *txnsession.Session, order string) error {
	abort := func(cause error) error { // only if the database certainly did not commit
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		if err := session.Abort(ctx); err != nil {
			return errors.Join(cause, err, errNeedsRecovery)
		}
		return cause
	}
	prepared, err := session.Prepare(ctx) // 1. Kafka is ready to commit
	if err != nil {
		return abort(err)
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return abort(err)
	}
	defer tx.Rollback()
	if _, err := tx.ExecContext(ctx, "INSERT INTO orders VALUES ($1)", order); err != nil {
		return abort(err)
	}
	if _, err := tx.ExecContext(ctx, "UPDATE kafka SET prepared = $1", prepared); err != nil {
		return abort(err)
	}
	if err := tx.Commit(); err != nil { // 2. the database decides
		return errors.Join(err, errNeedsRecovery) // it may have committed: do not abort
	}
	if err := session.Commit(ctx); err != nil { // 3. Kafka follows
		return errors.Join(err, errNeedsRecovery)
	}
	return nil
}

func recoverBoth(ctx context.Context, db *sql.DB, session *txnsession.Session) error {
	var stored txnsession.PreparedTxn
	// FOR UPDATE waits for a database commit that is still in flight.
	if err := db.QueryRowContext(ctx, "SELECT prepared FROM kafka FOR UPDATE").Scan(&stored); err != nil {
		return err
	}
	if stored != (txnsession.PreparedTxn{}) { // not NULL
		if err := resume(ctx, session.Client(), stored); err != nil {
			return err
		}
		// Kafka eventually forgets the outcome, so do not check it again.
		if _, err := db.ExecContext(ctx, "UPDATE kafka SET prepared = NULL"); err != nil {
			return err
		}
	}
	return session.Initialize(ctx) // aborts an undecided transaction
}

func recoverKeeping(ctx context.Context, session *txnsession.Session, stored txnsession.PreparedTxn) error {
	if err := session.InitializeKeepPrepared(ctx); err != nil {
		return err // after ErrTwoPhaseCommitUnsupported, use recoverBoth
	}
	if session.State() == txnsession.StatePrepared {
		if _, err := session.Complete(ctx, stored); err != nil { // commits if stored identifies it, else aborts
			return err
		}
	}
	verdict, err := session.Complete(ctx, stored) // nothing is open, so this is the verdict on stored
	if err == nil && verdict != txnsession.Committed && verdict != txnsession.Nothing {
		return fmt.Errorf("the saved transaction is %s: check its output, and produce what is missing", verdict)
	}
	return err
}

func abortUnsaved(ctx context.Context, committer *txnsession.Committer, db store, prefix string) error {
	left, err := committer.Leftovers(ctx, prefix)
	if err != nil {
		return err
	}
	pending, err := db.Pending(ctx) // after Leftovers, to see a Save that came in between
	if err != nil {
		return err
	}
	isSaved := func(l txnsession.Leftover) bool {
		return slices.ContainsFunc(pending, func(p txnsession.PreparedTxn) bool { return p.TransactionalID == l.TransactionalID })
	}
	return committer.AbortLeftovers(ctx, slices.DeleteFunc(left, isSaved)).FirstErr()
}

// crashAfterPrepare leaves a prepared transaction whose one record is its ID.
func (e *env) crashAfterPrepare(id string, opts ...txnsession.Opt) txnsession.PreparedTxn {
	session := e.initialized(id, opts...)
	e.begin(session, id)
	prepared, err := session.Prepare(e.t.Context())
	require.NoError(e.t, err)
	require.NoError(e.t, session.Close(e.t.Context()))
	return prepared
}

func TestResumedCommitReportsEachOutcome(t *testing.T) {
	for name, end := range map[string]func(context.Context, *netclient.Client, txnsession.PreparedTxn) error{
		"ResumePrepared": resume,
		"Resume": func(ctx context.Context, nc *netclient.Client, p txnsession.PreparedTxn) error {
			return resumeFromEpoch(ctx, nc, p.TransactionalID, p.ProducerID, p.ProducerEpoch)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				prepare := func(id string) txnsession.PreparedTxn {
					txn, err := prepareRecords(t.Context(), e.nc, id, []*kgo.Record{{Topic: "orders", Value: []byte(id)}})
					require.NoError(t, err)
					return txn
				}
				timely := prepare("timely")
				late := prepare("late")

				outage := e.cut(kmsg.EndTxn, txntest.CutBefore)
				err := end(e.timeout(30*time.Second), e.nc, timely)
				require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
				outage.Remove()
				e.requireCommitted("orders")
				for range 2 {
					require.NoError(t, end(e.timeout(30*time.Second), e.nc, timely))
				}

				e.cluster.Advance(11 * time.Minute)
				err = end(e.timeout(30*time.Second), e.nc, late)
				require.True(t, txnsession.IsNotCommitted(err), "%v", err)
				e.requireCommitted("orders", "timely")
			})
		})
	}
}

func TestKeepPreparedCommitsOnlyTheStoredTransaction(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		twoPhase := txnsession.TwoPhaseCommit()
		e.crashAfterPrepare("undecided", twoPhase)
		stored := e.crashAfterPrepare("decided", twoPhase)
		require.NoError(t, recoverKeeping(t.Context(), e.newSession("undecided", twoPhase), txnsession.PreparedTxn{}))
		require.NoError(t, recoverKeeping(t.Context(), e.newSession("decided", twoPhase), stored))
		e.requireCommitted("orders", "decided")
	}, txntest.KIP939())
}

func TestKeepPreparedReportsALostTransaction(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		twoPhase := txnsession.TwoPhaseCommit()
		lost := e.crashAfterPrepare("lost", twoPhase)
		e.initialized("lost", twoPhase)
		require.ErrorContains(t, recoverKeeping(t.Context(), e.newSession("lost", twoPhase), lost), "the saved transaction is aborted")

		// The stored transaction is committed, and the writer has died in the next one.
		stored := e.crashAfterPrepare("continued", twoPhase)
		require.NoError(t, resume(t.Context(), e.nc, stored))
		e.crashAfterPrepare("continued", twoPhase)
		require.NoError(t, recoverKeeping(t.Context(), e.newSession("continued", twoPhase), stored))
		e.requireCommitted("orders", "continued")
	}, txntest.KIP939())
}

// pendingOnly is a store that only lists its transactions.
type pendingOnly struct {
	store

	txns []txnsession.PreparedTxn
}

func (p pendingOnly) Pending(context.Context) ([]txnsession.PreparedTxn, error) { return p.txns, nil }

func TestCleanUpSparesSavedTransactions(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.crashAfterPrepare("sink-unsaved")
		saved := e.crashAfterPrepare("sink-saved")
		committer, err := txnsession.NewCommitter(e.nc)
		require.NoError(t, err)
		require.NoError(t, abortUnsaved(t.Context(), committer, pendingOnly{txns: []txnsession.PreparedTxn{saved}}, "sink-"))
		require.NoError(t, resume(t.Context(), e.nc, saved))
		e.requireCommitted("orders", "sink-saved")
	})
}

// shop is an application that writes each order to a database and to Kafka.
type shop struct {
	*env
	fake    *fakeDB
	db      *sql.DB
	session *txnsession.Session
}

// withShop runs test under both transaction versions. The order "first" is
// already committed, so recovery must distinguish its PreparedTxn from a later one.
func withShop(t *testing.T, test func(*testing.T, *shop)) {
	for _, version := range []int16{0, 2} {
		t.Run(fmt.Sprint("TV", version), func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				s := &shop{env: e, fake: new(fakeDB), session: e.newSession("shop")}
				s.db = sql.OpenDB(s.fake)
				defer s.db.Close()
				require.NoError(t, recoverBoth(t.Context(), s.db, s.session))
				require.NoError(t, s.order(t.Context(), "first"))
				s.requireBoth("first")
				test(t, s)
			}, txntest.TransactionVersion(version))
		})
	}
}

func (s *shop) order(ctx context.Context, order string) error {
	s.begin(s.session, order)
	return bothOrNeither(ctx, s.db, s.session, order)
}

func (s *shop) restart() error {
	require.NoError(s.t, s.session.Close(s.t.Context()))
	s.session = s.newSession("shop")
	return recoverBoth(s.timeout(30*time.Second), s.db, s.session)
}

func (s *shop) requireBoth(orders ...string) {
	s.t.Helper()
	s.requireOpen()
	s.requireCommitted("orders", orders...)
	require.Equal(s.t, orders, s.fake.orders)
}

func (s *shop) dropEndTxn() *txntest.Injection {
	return s.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
}

func TestDatabaseErrorBeforeCommitAborts(t *testing.T) {
	for _, step := range []string{"BEGIN", "INSERT", "UPDATE"} {
		t.Run(step, func(t *testing.T) {
			withShop(t, func(t *testing.T, s *shop) {
				s.fake.failAt = step
				err := s.order(t.Context(), "second")
				require.ErrorIs(t, err, errDatabase)
				require.NotErrorIs(t, err, errNeedsRecovery)
				s.requireBoth("first")
				require.NoError(t, s.order(t.Context(), "second"), "the session is reusable")
				s.requireBoth("first", "second")
			})
		})
	}
}

func TestFailedPrepareAborts(t *testing.T) {
	withShop(t, func(t *testing.T, s *shop) {
		s.begin(s.session, "second").Produce(t.Context(), &kgo.Record{Value: make([]byte, 2<<20)}, nil)
		require.ErrorIs(t, bothOrNeither(t.Context(), s.db, s.session, "second"), kerr.MessageTooLarge)
		s.requireBoth("first")
		require.NoError(t, s.restart(), "the stored commit is recognized after a later abort")
		s.requireBoth("first")
	})
}

func TestExpiredContextStillAborts(t *testing.T) {
	withShop(t, func(t *testing.T, s *shop) {
		require.ErrorIs(t, s.order(s.timeout(0), "second"), context.DeadlineExceeded)
		s.requireBoth("first")
	})
}

func TestAmbiguousDatabaseCommitIsLeftToRecovery(t *testing.T) {
	for step, want := range map[string][]string{
		"COMMIT":          {"first"},
		"COMMIT response": {"first", "second"},
	} {
		t.Run(step, func(t *testing.T) {
			withShop(t, func(t *testing.T, s *shop) {
				s.fake.failAt = step
				require.ErrorIs(t, s.order(t.Context(), "second"), errNeedsRecovery)
				s.requireOpen("shop")
				require.NoError(t, s.restart())
				s.requireBoth(want...)
				require.Nil(t, s.fake.prepared)
			})
		})
	}
}

func TestFailedKafkaCommitIsLeftToRecovery(t *testing.T) {
	withShop(t, func(t *testing.T, s *shop) {
		outage := s.dropEndTxn()
		require.ErrorIs(t, s.order(s.timeout(time.Second), "second"), errNeedsRecovery)
		s.requireOpen("shop")
		outage.Remove()
		require.NoError(t, s.restart())
		s.requireBoth("first", "second")
	})
}

func TestFailedAbortIsLeftToRecovery(t *testing.T) {
	withShop(t, func(t *testing.T, s *shop) {
		outage := s.dropEndTxn()
		s.fake.failAt = "INSERT"
		require.ErrorIs(t, s.order(t.Context(), "second"), errNeedsRecovery)
		s.requireOpen("shop")
		outage.Remove()
		require.NoError(t, s.restart())
		s.requireBoth("first")
	})
}

func TestRecoveryAfterTheTimeoutReportsTheLoss(t *testing.T) {
	withShop(t, func(t *testing.T, s *shop) {
		s.fake.failAt = "COMMIT response"
		require.ErrorIs(t, s.order(t.Context(), "second"), errNeedsRecovery)
		s.cluster.Advance(2 * time.Minute)
		err := s.restart()
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)
		s.requireCommitted("orders", "first")
	})
}
