package inboxtest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

var innoDB = except(dbtest.Postgres, dbtest.SQLite)

// withDefaults undoes the kit's BatchAtAnyIsolation.
func (k *kit) withDefaults() { k.box = inbox.New(k.d.Dialect(), k.group) }

func (k *kit) sessionLevel(level string) string {
	if k.d.Kind == dbtest.MariaDB {
		return "tx_isolation=%27" + level + "%27"
	}
	return "transaction_isolation=%27" + level + "%27"
}

// snapshots is a function that has another connection commit a row before each of its counts.
type snapshots struct {
	k            *kit
	transactions map[*sql.Tx]bool
	missed       int
}

func (k *kit) snapshotsAt(level sql.IsolationLevel) (*snapshots, txnloop.Handler) {
	k.exec("CREATE TABLE others (n int PRIMARY KEY)")
	s := &snapshots{k: k, transactions: make(map[*sql.Tx]bool)}
	return s, inbox.Handler(k.box, func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
		tx, err := k.db.BeginTx(ctx, &sql.TxOptions{Isolation: level})
		return tx, tx, err
	}, s.handle)
}

func (s *snapshots) handle(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
	s.transactions[tx] = true
	if _, err := s.k.plain.ExecContext(ctx, "INSERT IGNORE INTO others VALUES (?)", number(r)); err != nil {
		return err
	}
	var seen int
	if err := tx.QueryRowContext(ctx, "SELECT count(*) FROM others WHERE n = ?", number(r)).Scan(&seen); err != nil {
		return err
	}
	s.missed += 1 - seen
	return apply(ctx, tx, r)
}

func (k *kit) callWith(h txnloop.Handler, input ...*kgo.Record) {
	k.Helper()
	_, err := txnlooptest.Call(k.Context(), h, input...)
	require.NoError(k, err)
}

func TestRecordsShareATransactionOnInnoDBOnlyIfTheySeeNewCommits(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		session string
		own     sql.IsolationLevel
		batches bool
	}{
		"defaults":             {session: "REPEATABLE-READ"},
		"weak session":         {session: "READ-COMMITTED", batches: true},
		"weakest session":      {session: "READ-UNCOMMITTED", batches: true},
		"weak transaction":     {session: "REPEATABLE-READ", own: sql.LevelReadCommitted, batches: true},
		"stricter transaction": {session: "READ-COMMITTED", own: sql.LevelRepeatableRead},
		"serializable":         {session: "READ-COMMITTED", own: sql.LevelSerializable},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, innoDB, func(k *kit) {
				k.withDefaults()
				k.reopen(k.sessionLevel(c.session))
				s, h := k.snapshotsAt(c.own)
				k.callWith(h, records(upTo(30)...)...)
				require.Zero(k, s.missed)
				require.Equal(k, upTo(30), k.effects())
				require.Equal(k, c.batches, len(s.transactions) < 30)
				require.Equal(k, 30, k.marks(), "the trial has left a row")
			})
		})
	}
}

func TestBatchAtAnyIsolationSharesASnapshot(t *testing.T) {
	on(t, innoDB, func(k *kit) {
		trial := k.faults.Inject(sqlfault.Fault{Match: "isolation", Action: sqlfault.FailBefore})
		s, h := k.snapshotsAt(sql.LevelDefault)
		k.callWith(h, records(upTo(30)...)...)
		require.Positive(k, s.missed)
		require.Zero(k, trial.Hits())
	})
}

// docs/reference/inbox.md advises locking reads if records share a snapshot.
func TestLockingReadsMissNothingInABatchAtAnyIsolation(t *testing.T) {
	for _, lock := range []string{"", "FOR UPDATE", "LOCK IN SHARE MODE"} {
		t.Run(lock, func(t *testing.T) {
			onMySQL(t, func(k *kit) {
				k.exec("CREATE TABLE others (n int PRIMARY KEY)")
				missed, transactions := 0, make(map[*sql.Tx]bool)
				k.callWith(k.warm(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
					transactions[tx] = true
					_, err := k.plain.ExecContext(ctx, "INSERT IGNORE INTO others VALUES (?)", number(r))
					var seen int
					err = errors.Join(err, tx.QueryRowContext(ctx, fmt.Sprint("SELECT count(*) FROM others WHERE n = ? ", lock), number(r)).Scan(&seen))
					missed += 1 - seen
					return err
				}), records(upTo(10)...)...)
				require.Less(k, len(transactions), 10, "no records have shared a transaction")
				require.Equal(k, lock == "", missed > 0)
			})
		})
	}
}

func TestConnectionWithAStricterLevelEndsBatches(t *testing.T) {
	on(t, innoDB, func(k *kit) {
		k.withDefaults()
		k.reopen(k.sessionLevel("READ-COMMITTED"))
		s, h := k.snapshotsAt(sql.LevelDefault)
		k.callWith(h, records(upTo(30)...)...)
		require.Less(k, len(s.transactions), 30)
		k.reopen(k.sessionLevel("REPEATABLE-READ"))
		k.callWith(h, records(upTo(60)[30:]...)...)
		require.Zero(k, s.missed)
		require.Equal(k, upTo(60), k.effects())
	})
}

func TestUnknownIsolationLevelMeansNoBatches(t *testing.T) {
	on(t, innoDB, func(k *kit) {
		k.withDefaults()
		k.reopen(k.sessionLevel("READ-COMMITTED"))
		k.db.SetMaxOpenConns(1)
		s, h := k.snapshotsAt(sql.LevelDefault)
		k.callWith(h, records(upTo(30)...)...)
		require.Len(k, s.transactions, 30)
	})
}

func TestTrialThatCannotFinishEndsBeforeItsCall(t *testing.T) {
	on(t, innoDB, func(k *kit) {
		k.withDefaults()
		k.db.SetMaxOpenConns(1)
		var trialEnds []time.Time
		h := inbox.Handler(k.box, func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
			if deadline, ok := ctx.Deadline(); ok && k.db.Stats().InUse == 1 { // the trial asks for its second connection
				trialEnds = append(trialEnds, deadline)
				return nil, nil, context.DeadlineExceeded
			}
			return inbox.SQL(k.db)(ctx)
		}, apply)
		k.callWith(h, records(0)...) // a handler's first transaction needs no trial

		const trialTimeout = 2 * time.Second
		callEnd := time.Now().Add(trialTimeout)
		ctx, cancel := context.WithDeadline(k.Context(), callEnd)
		defer cancel()
		_, _ = txnlooptest.Call(ctx, h, records(1, 2)...) // a slow machine may miss the deadline
		k.callWith(h, records(upTo(30)...)...)
		require.Equal(k, upTo(30), k.effects())
		require.Len(k, trialEnds, 1)
		require.Less(k, trialEnds[0], callEnd)
	})
}

func TestTrialIsRepeatedAfterItsCallWasCanceled(t *testing.T) {
	on(t, innoDB, func(k *kit) {
		k.withDefaults()
		s, h := k.snapshotsAt(sql.LevelReadCommitted)
		ctx, cancel := context.WithCancel(k.Context())
		defer cancel()
		trial := k.faults.Inject(sqlfault.Fault{Match: "isolation v1", Action: sqlfault.FailBefore, OnHit: cancel})
		_, err := txnlooptest.Call(ctx, h, records(upTo(30)...)...)
		require.Error(k, err)
		require.Equal(k, 1, trial.Hits())
		k.callWith(h, records(upTo(30)...)...)
		require.Less(k, len(s.transactions), 30)
		require.Equal(k, upTo(30), k.effects())
	})
}

func TestMarkedRecordsAreSkippedInBatchesAtAnyIsolation(t *testing.T) {
	on(t, innoDB, func(k *kit) {
		k.call(apply, records(upTo(500)...)...)
		k.withDefaults()
		h := k.handler(apply)
		k.callWith(h, records(500, 501, 502)...)
		commits := 0
		k.faults.Inject(sqlfault.Fault{Match: "^COMMIT$", If: func() bool { commits++; return false }})
		k.callWith(h, records(upTo(500)...)...)
		require.Positive(k, commits)
		require.Less(k, commits, 15)
		require.Equal(k, upTo(503), k.effects())
	})
}

func TestLogNamesBothWaysToBatchesOnce(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.withDefaults()
		k.produce(30)
		k.start(k.handler(apply), txnloop.MaxRecords(5)).finish()
		lines := k.log.Lines("begin at READ COMMITTED, or set inbox.BatchAtAnyIsolation")
		if slices.Contains(innoDB, k.d.Kind) {
			require.Len(k, lines, 1)
		} else {
			require.Empty(k, lines)
		}
	})
}
