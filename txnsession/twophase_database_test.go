package txnsession_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// errNeedsRecovery and bothOrNeither are a snippet of docs/two-phase-commit.md.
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

// recoverBoth and redoStored are a snippet of docs/two-phase-commit.md.
func recoverBoth(ctx context.Context, db *sql.DB, session *txnsession.Session) error {
	var stored txnsession.PreparedTxn
	// FOR UPDATE waits for a database commit that is still in flight.
	if err := db.QueryRowContext(ctx, "SELECT prepared FROM kafka FOR UPDATE").Scan(&stored); err != nil {
		return err
	}
	if stored != (txnsession.PreparedTxn{}) { // not NULL
		err := resume(ctx, session.Client(), stored)
		if txnsession.IsNotCommitted(err) { // as after its timeout
			err = redoStored(ctx, db, session, stored)
		}
		if err != nil {
			return err
		}
		// Kafka eventually forgets the outcome, so do not check it again.
		if _, err := db.ExecContext(ctx, "UPDATE kafka SET prepared = NULL"); err != nil {
			return err
		}
	}
	return session.Initialize(ctx) // aborts an undecided transaction
}

func redoStored(ctx context.Context, db *sql.DB, session *txnsession.Session, aborted txnsession.PreparedTxn) error {
	if err := session.Initialize(ctx); err != nil { // aborts a copy that an earlier recovery did not store
		return err
	}
	if err := session.Begin(ctx); err != nil {
		return err
	}
	if err := producer.Redo(ctx, session, aborted); err != nil {
		return err
	}
	redone, err := session.Prepare(ctx)
	if err != nil {
		return err
	}
	result, err := db.ExecContext(ctx, "UPDATE kafka SET prepared = $1 WHERE prepared = $2", redone, aborted)
	if err != nil {
		return err
	}
	if n, err := result.RowsAffected(); n == 0 { // an earlier recovery's UPDATE has arrived late
		return errors.Join(err, errNeedsRecovery)
	}
	return session.Commit(ctx)
}

// shopApp is an application that writes each order to a database and to Kafka.
type shopApp struct {
	*bubble.Env
	fake    *fakeDB
	db      *sql.DB
	session *txnsession.Session
}

// withShop runs test under both transaction versions. The order "first" is
// already committed, so recovery must distinguish its PreparedTxn from a later one.
func withShop(t *testing.T, test func(*testing.T, *shopApp)) {
	for _, version := range []int16{0, 2} {
		t.Run(fmt.Sprint("TV", version), func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				s := &shopApp{Env: e, fake: new(fakeDB), session: e.NewSession("shop")}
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

func (s *shopApp) order(ctx context.Context, order string) error {
	s.Begin(s.session, order)
	return bothOrNeither(ctx, s.db, s.session, order)
}

func (s *shopApp) restart() error {
	require.NoError(s.T, s.session.Close(s.T.Context()))
	s.session = s.NewSession("shop")
	return recoverBoth(s.Within(30*time.Second), s.db, s.session)
}

func (s *shopApp) requireBoth(orders ...string) {
	s.T.Helper()
	s.RequireOpen()
	s.RequireCommitted("orders", orders...)
	require.Equal(s.T, orders, s.fake.orders)
}

func TestDatabaseErrorBeforeCommitAborts(t *testing.T) {
	for _, step := range []string{"BEGIN", "INSERT", "UPDATE"} {
		t.Run(step, func(t *testing.T) {
			withShop(t, func(t *testing.T, s *shopApp) {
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
	withShop(t, func(t *testing.T, s *shopApp) {
		s.Begin(s.session, "second").Produce(t.Context(), &kgo.Record{Value: make([]byte, 2<<20)}, nil)
		require.ErrorIs(t, bothOrNeither(t.Context(), s.db, s.session, "second"), kerr.MessageTooLarge)
		s.requireBoth("first")
		require.NoError(t, s.restart(), "the stored commit is recognized after a later abort")
		s.requireBoth("first")
	})
}

func TestExpiredContextStillAborts(t *testing.T) {
	withShop(t, func(t *testing.T, s *shopApp) {
		require.ErrorIs(t, s.order(s.Within(0), "second"), context.DeadlineExceeded)
		s.requireBoth("first")
	})
}

func TestAmbiguousDatabaseCommitIsLeftToRecovery(t *testing.T) {
	for step, want := range map[string][]string{
		"COMMIT":          {"first"},
		"COMMIT response": {"first", "second"},
	} {
		t.Run(step, func(t *testing.T) {
			withShop(t, func(t *testing.T, s *shopApp) {
				s.fake.failAt = step
				require.ErrorIs(t, s.order(t.Context(), "second"), errNeedsRecovery)
				s.RequireOpen("shop")
				require.NoError(t, s.restart())
				s.requireBoth(want...)
				require.Nil(t, s.fake.prepared)
			})
		})
	}
}

func TestFailedKafkaCommitIsLeftToRecovery(t *testing.T) {
	withShop(t, func(t *testing.T, s *shopApp) {
		outage := s.Cut(kmsg.EndTxn, txntest.CutBefore)
		require.ErrorIs(t, s.order(s.Within(time.Second), "second"), errNeedsRecovery)
		s.RequireOpen("shop")
		outage.Remove()
		require.NoError(t, s.restart())
		s.requireBoth("first", "second")
	})
}

func TestFailedAbortIsLeftToRecovery(t *testing.T) {
	withShop(t, func(t *testing.T, s *shopApp) {
		outage := s.Cut(kmsg.EndTxn, txntest.CutBefore)
		s.fake.failAt = "INSERT"
		require.ErrorIs(t, s.order(t.Context(), "second"), errNeedsRecovery)
		s.RequireOpen("shop")
		outage.Remove()
		require.NoError(t, s.restart())
		s.requireBoth("first")
	})
}

// docs/two-phase-commit.md advises recovering only after the previous writer has stopped.
func TestRecoveryBesideARunningWriterLosesItsRecords(t *testing.T) {
	withShop(t, func(t *testing.T, s *shopApp) {
		s.Begin(s.session, "second")
		saved, err := s.session.Prepare(t.Context())
		require.NoError(t, err)
		require.NoError(t, recoverBoth(t.Context(), s.db, s.NewSession("shop")))

		_, err = s.db.ExecContext(t.Context(), "UPDATE kafka SET prepared = $1", saved) // the first writer decides to commit
		require.NoError(t, err)
		require.Error(t, s.session.Commit(t.Context()))
		s.RequireOrders("first")
	})
}

// timeOut leaves an order in the database whose Kafka transaction has timed out.
func (s *shopApp) timeOut(order string) {
	s.fake.failAt = "COMMIT response"
	require.ErrorIs(s.T, s.order(s.T.Context(), order), errNeedsRecovery)
	s.Cluster.Advance(2 * time.Minute)
	s.RequireOpen()
}

// docs/two-phase-commit.md advises trying a failed recovery again with a new session.
func TestRecoveryRedoesATimedOutTransactionOnce(t *testing.T) {
	failAt := func(step string) func(*shopApp) {
		return func(s *shopApp) {
			s.fake.failAt = step
			require.ErrorIs(s.T, s.restart(), errDatabase)
		}
	}
	for name, failFirst := range map[string]func(*shopApp){
		"at the first attempt":            func(*shopApp) {},
		"after the replacement failed":    failAt("UPDATE"),
		"after its response was lost":     failAt("UPDATE response"),
		"after a crash behind the commit": failAt("UPDATE kafka SET prepared = NULL"),
		"after the copy timed out": func(s *shopApp) {
			failAt("UPDATE response")(s)
			s.Cluster.Advance(2 * time.Minute)
		},
		"after a late replacement": func(s *shopApp) {
			aborted := s.fake.prepared
			failAt("UPDATE response")(s)
			s.fake.prepared, s.fake.afterSelect = aborted, s.fake.prepared
			require.ErrorIs(s.T, s.restart(), errNeedsRecovery)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withShop(t, func(t *testing.T, s *shopApp) {
				s.timeOut("second")
				failFirst(s)
				require.NoError(t, s.restart())
				s.requireBoth("first", "second")
				require.NoError(t, s.order(t.Context(), "third"), "the session is usable")
				require.NoError(t, s.restart())
				s.requireBoth("first", "second", "third")
			})
		})
	}
}

// docs/reference/prepared-transactions.md advises clearing the stored value after the Kafka commit.
func TestClearedValueLetsAWriterRecoverAfterRetention(t *testing.T) {
	for name, isCleared := range map[string]bool{"cleared": true, "kept": false} {
		t.Run(name, func(t *testing.T) {
			withShop(t, func(t *testing.T, s *shopApp) {
				if isCleared {
					_, err := s.db.ExecContext(t.Context(), "UPDATE kafka SET prepared = NULL")
					require.NoError(t, err)
				}
				s.Initialized("shop") // the coordinator forgets the outcome, as it does when the ID expires
				var start kadm.Offsets
				start.AddOffset("orders", 0, 2, -1) // after the record and its marker
				deleted, err := kadm.NewClient(s.Client.KgoClient()).DeleteRecords(t.Context(), start)
				require.NoError(t, err)
				require.NoError(t, deleted.Error())
				require.ErrorIs(t, s.restart(), bubble.IfFollowed(isCleared, nil, txnsession.ErrOutcomeLost))
			})
		})
	}
}
